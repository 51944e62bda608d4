"""Follows "Run it in containers" in the book, and then operates the cluster."""

import book
from client import Client
from docker_engine import start_docker
from shell import expect, expect_output, run, wait_for
from stages import run_stages

COMPOSE = "docker compose -f docs/deploy/compose.yaml"
HEALTH = "raftctl health --all-members"

client = Client("127.0.0.1:7001")


def inspect(node: int, field: str) -> str:
    return "docker inspect --format {{" + field + "}} " + f"deploy-node{node}-1"


def docker_starts() -> None:
    start_docker()


def build_and_first_start() -> None:
    up, _verify = book.commands("Run it in containers")
    run(f"{up} --detach")
    wait_for(HEALTH)


def published_ports() -> None:
    for port in [7001, 7002, 7003]:
        run(f"curl --fail --silent --show-error 127.0.0.1:{port}/raft/")
    run("raftctl backup save /state/manual.backup")


def clean_stop_as_process_1() -> None:
    with client.writing():
        run(f"{COMPOSE} stop node2")
    expect_output(inspect(2, ".State.ExitCode"), "0")


def verify_a_stopped_node() -> None:
    _up, verify = book.commands("Run it in containers")
    run(verify)


def a_lost_volume_heals() -> None:
    with client.writing():
        run(f"{COMPOSE} rm --force node2; docker volume rm deploy_node2")
        run(f"{COMPOSE} up --detach --no-deps node2")
        wait_for(HEALTH)


def restart_after_a_crash() -> None:
    run(f"kill -KILL $({inspect(3, '.State.Pid')})")
    wait_for(f"{inspect(3, '.RestartCount')} | grep -x 1", 20)
    wait_for(HEALTH)


def the_volumes_outlast_the_containers() -> None:
    run(f"{COMPOSE} down")
    # Self-repair would hide a single node that loses its data.
    for node in [1, 2, 3]:
        run(f"{COMPOSE} run --rm --no-deps --entrypoint raft-storage node{node} verify /data")


def later_start_with_swapped_addresses() -> None:
    # Docker assigns the addresses in the order of the starts.
    for node in [3, 1, 2]:
        run(f"{COMPOSE} up --detach --no-deps node{node}")
    wait_for(HEALTH)
    report = run(HEALTH)
    expect("join" not in report, f"a later start must turn `join` on:\n{report}")
    client.expect_all_writes()


def scheduled_backup() -> None:
    verify = "for backup in /backups/*.backup; do raftctl backup verify $backup; done"
    for node in [1, 2, 3]:
        wait_for(f"{COMPOSE} exec -T node{node} sh -ec '{verify}'")


if __name__ == "__main__":
    run_stages(
        [
            docker_starts,
            build_and_first_start,
            published_ports,
            clean_stop_as_process_1,
            verify_a_stopped_node,
            a_lost_volume_heals,
            restart_after_a_crash,
            the_volumes_outlast_the_containers,
            later_start_with_swapped_addresses,
            scheduled_backup,
        ],
        diagnosis=f"{COMPOSE} ps --all; {COMPOSE} logs --tail 20",
    )
