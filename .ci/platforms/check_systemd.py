"""Follows "Run it as a service" in the book on three machines, and then operates the cluster."""

from pathlib import Path

import book
from client import Client
from machine import SHARE, Machine, create_network
from shell import expect, expect_output, expect_refusal, run, wait_for, write
from stages import run_stages

RAFTCTL = "raftctl --certs certs/operator --node 10.0.0.1:7001"
HEALTH = f"{RAFTCTL} health --all-members"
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
first, second, third = machines
client = Client("10.0.0.1:7001", "certs/client")


def show(machine: Machine, unit_property: str) -> str:
    return machine.command(f"systemctl show raft --value --property {unit_property}")


def wait_for_health_to_mention(text: str) -> None:
    wait_for(f"report=$({HEALTH} 2>&1) || true; echo \"$report\"; grep -q '{text}' <<<\"$report\"")


def settings_of(machine: Machine) -> str:
    """A later machine adds itself to the lists, as "A new machine" in the book says."""
    number = machine.number
    text = Path("docs/deploy/node.toml").read_text().replace("node_id = 1", f"node_id = {number}")
    if machine not in machines:
        for port in [7001, 8001]:
            text = text.replace(f':{port}"]', f':{port}", "{number}=10.0.0.{number}:{port}"]')
    return text + "auto_compaction_retention = 100000\n"


def install(machine: Machine) -> None:
    _build, *preparation, check_config = book.commands("Run it as a service")
    machine.create()
    machine.boot()
    root = machine.root
    write(Path(f"{root}{SETTINGS}"), settings_of(machine))
    run(f"""
        install /programs/* {root}/usr/local/bin
        cp -r certs/node-{machine.number} {root}/etc/raft/certs
        cp docs/deploy/raft.service {root}/etc/systemd/system""")
    for command in [*preparation, "install -d -o raft -g raft /mnt/backups/raft", check_config]:
        machine.run(command)


def installation() -> None:
    create_network()
    run(NEW_CERTIFICATES)
    for machine in machines:
        install(machine)
    # systemd only warns of a misspelled key.
    expect_output(third.command("systemd-analyze verify raft.service"), "")


def empty_nodes_wait() -> None:
    for machine in machines:
        machine.run("systemctl enable --now raft")
    wait_for(third.command("journalctl --unit raft | grep 'raftctl init'"))
    expect_refusal(HEALTH, "raftctl init")


def creation() -> None:
    [init] = book.commands("Create the cluster")
    expect_output(init, "created the cluster")
    wait_for(HEALTH)
    expect_output(init, "the cluster already exists")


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


def restore_after_the_loss_of_all_disks() -> None:
    run(f"{RAFTCTL} backup save {SHARE}/manual.backup")
    first.run("chown raft /mnt/backups/manual.backup")
    for machine in machines:
        machine.run("systemctl stop raft; rm -r /var/lib/raft/data")
    empty_nodes_wait()
    expect_refusal(f"{RAFTCTL} init", "backups of an earlier cluster")
    run(f"{RAFTCTL} init --restore /mnt/backups/manual.backup")
    wait_for(HEALTH)
    first.run("rm /mnt/backups/manual.backup; systemctl restart raft")
    wait_for(HEALTH)
    client.expect_all_writes()


def a_new_machine_replaces_an_old_one() -> None:
    fourth = Machine(4)
    run("raftctl certs new --cluster 1 --node 4=10.0.0.4")
    install(fourth)
    with client.writing():
        fourth.run("systemctl enable --now raft")
        wait_for("curl --fail --no-progress-meter --cacert certs/client/ca.pem https://10.0.0.4:7001/readyz")
        second.power_off()
        wait_for(f"{RAFTCTL} health")
        run(f"{RAFTCTL} member remove 2")
        wait_for(HEALTH)
    client.expect_all_writes()


def no_setting_has_changed() -> None:
    for machine in machines:
        text = Path(f"{machine.root}{SETTINGS}").read_text()
        expect(text == settings_of(machine), f"node {machine.number} has other settings:\n{text}")


if __name__ == "__main__":
    run_stages(
        [
            installation,
            empty_nodes_wait,
            creation,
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
            restore_after_the_loss_of_all_disks,
            a_new_machine_replaces_an_old_one,
            no_setting_has_changed,
        ],
        diagnosis="for root in /state/m?/root; do journalctl --root $root --unit raft --lines 20; done",
    )
