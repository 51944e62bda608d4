"""Follows "Run it as a service" in the book on three machines, and then operates the cluster."""

import book
from client import Client
from machine import SHARE, Machine, create_network
from shell import expect_output, expect_refusal, run, wait_for, write
from stages import run_stages

HEALTH = "raftctl --certs certs/operator --node 10.0.0.1:7001 health --all-members"
NEW_CERTIFICATES = "raftctl certs new --cluster 1 --node 1=10.0.0.1 --node 2=10.0.0.2 --node 3=10.0.0.3"
SETTINGS = "/etc/raft/node.toml"
HARDENING = """[Service]
ProtectSystem=strict
ReadWritePaths=/mnt/backups
NoNewPrivileges=yes
PrivateTmp=yes
MemoryDenyWriteExecute=yes
SystemCallFilter=@system-service
SystemCallFilter=~@resources @privileged
"""

machines = [Machine(1), Machine(2), Machine(3)]
_, second, third = machines
client = Client("10.0.0.1:7001", "certs/client")


def show(machine: Machine, unit_property: str) -> str:
    return machine.command(f"systemctl show raft --value --property {unit_property}")


def wait_for_health_to_mention(text: str) -> None:
    wait_for(f"report=$({HEALTH} 2>&1) || true; echo \"$report\"; grep -q '{text}' <<<\"$report\"")


def installation() -> None:
    create_network()
    run(NEW_CERTIFICATES)
    _build, *preparation, check_config = book.commands("Run it as a service")
    for machine in machines:
        machine.create()
        machine.boot()
        root = machine.root
        run(f"""
            install /programs/* {root}/usr/local/bin
            mkdir {root}/etc/raft
            cp -r certs/node-{machine.number} {root}/etc/raft/certs
            sed 's/^node_id = 1/node_id = {machine.number}/' docs/deploy/node.toml >{root}{SETTINGS}
            echo 'auto_compaction_retention = 100000' >>{root}{SETTINGS}
            cp docs/deploy/raft.service {root}/etc/systemd/system""")
        for command in [*preparation, "install -d -o raft -g raft /mnt/backups/raft", check_config]:
            machine.run(command)
    # systemd only warns of a misspelled key.
    expect_output(third.command("systemd-analyze verify raft.service"), "")


def the_log_explains_a_forgotten_join() -> None:
    for machine in machines:
        machine.run("systemctl start raft")
    wait_for(third.command("journalctl --unit raft | grep 'join.*false'"))
    expect_refusal(HEALTH, "join")
    for machine in machines:
        machine.run("systemctl stop raft")


def first_start() -> None:
    for machine in machines:
        machine.run(f"sed -i 's/^join = true/join = false/' {SETTINGS}; systemctl enable --now raft")
    wait_for(HEALTH)
    wait_for_health_to_mention("join")
    for machine in machines:
        machine.run(f"sed -i 's/^join = false/join = true/' {SETTINGS}")


def reload_keeps_the_process() -> None:
    pid = run(show(second, "MainPID"))
    with client.writing():
        second.run("systemctl reload raft")
        wait_for(HEALTH)
    expect_output(show(second, "MainPID"), pid)


def clean_stop_and_hardened_start() -> None:
    with client.writing():
        second.run("systemctl stop raft")
        expect_output(show(second, "Result"), "success")
        write(second.root / "etc/systemd/system/raft.service.d/hardening.conf", HARDENING)
        second.run("systemctl daemon-reload; systemctl start raft")
        wait_for(HEALTH)
    expect_output(show(second, "NRestarts"), "0")


def reboot() -> None:
    with client.writing():
        third.power_off()
        third.boot()
        wait_for(HEALTH)


def restart_after_a_crash() -> None:
    third.run("systemctl kill --kill-whom main --signal KILL raft")
    wait_for(f"{show(third, 'NRestarts')} | grep -x 1", 20)
    wait_for(HEALTH)


def no_restart_after_a_fatal_error() -> None:
    third.run("rm -r /var/lib/raft/data")
    wait_for(third.command("systemctl is-failed raft"), 30)
    expect_output(show(third, "ExecMainStatus"), "70")


def a_lost_disk_heals() -> None:
    third.run("systemctl start raft")
    wait_for(HEALTH)


def a_misspelled_key_fails_the_restart() -> None:
    third.run(f"echo 'self_repiar = true' >>{SETTINGS}")
    wait_for_health_to_mention("self_repiar")
    with client.writing():
        expect_refusal(third.command("systemctl restart raft"), "raft.service failed")


def the_node_starts_after_the_correction() -> None:
    # By default, systemd would have given up by then.
    wait_for(f"[ $({show(third, 'NRestarts')}) -gt 6 ]", 30)
    third.run(f"sed -i /self_repiar/d {SETTINGS}")
    wait_for(HEALTH)


def health_reports_unreadable_certificates() -> None:
    run(f"{NEW_CERTIFICATES}; install -m 600 certs/node-3/* {third.root}/etc/raft/certs")
    with client.writing():
        third.run("systemctl reload raft")
        wait_for_health_to_mention("Permission denied")
        expect_refusal(HEALTH, "certificate")
        third.run("chown -R raft:raft /etc/raft/certs; systemctl reload raft")
        wait_for(HEALTH)


def all_machines_crash() -> None:
    for machine in machines:
        machine.kill()
    for machine in machines:
        machine.boot()
    wait_for(HEALTH)
    client.expect_all_writes()


def scheduled_backup() -> None:
    wait_for(f"for backup in {SHARE}/raft/*.backup; do raftctl backup verify $backup; done")


if __name__ == "__main__":
    run_stages(
        [
            installation,
            the_log_explains_a_forgotten_join,
            first_start,
            reload_keeps_the_process,
            clean_stop_and_hardened_start,
            reboot,
            restart_after_a_crash,
            no_restart_after_a_fatal_error,
            a_lost_disk_heals,
            a_misspelled_key_fails_the_restart,
            the_node_starts_after_the_correction,
            health_reports_unreadable_certificates,
            all_machines_crash,
            scheduled_backup,
        ],
        diagnosis="for root in /state/m?/root; do journalctl --root $root --unit raft --lines 20; done",
    )
