"""Follows "Run it in containers" in the book, and then operates the cluster with the unchanged file."""

import book
from client import Client
from docker_engine import start_docker
from shell import expect_output, expect_refusal, run, wait_for
from stages import run_stages

COMPOSE = "docker compose -f docs/deploy/compose.yaml"
HEALTH = "raftctl health --all-members"
INIT = f"{COMPOSE} exec -T node1 raftctl init"

client = Client("127.0.0.1:7001")


def inspect(node: int, field: str) -> str:
    return "docker inspect --format {{" + field + "}} " + f"deploy-node{node}-1"


def docker_starts() -> None:
    start_docker()


def start_empty_nodes() -> None:
    up, _init, _verify = book.commands("Run it in containers")
    run(up)
    for node in [1, 2, 3]:
        wait_for(f"{COMPOSE} logs node{node} | grep 'raftctl init'")
        wait_for(f"curl --fail --silent --show-error 127.0.0.1:700{node}/livez")
    expect_refusal(HEALTH, "raftctl init")


def creation() -> None:
    _up, init, _verify = book.commands("Run it in containers")
    expect_output(init, "created the cluster")
    wait_for(HEALTH)
    expect_output(init, "the cluster already exists")


def published_ports() -> None:
    for port in [7001, 7002, 7003]:
        run(f"curl --fail --silent --show-error 127.0.0.1:{port}/raft/")
    run("raftctl backup save /state/manual.backup")


def clean_stop_as_process_1() -> None:
    with client.writing():
        run(f"{COMPOSE} stop node2")
    expect_output(inspect(2, ".State.ExitCode"), "0")


def verify_a_stopped_node() -> None:
    _up, _init, verify = book.commands("Run it in containers")
    run(verify)


def a_new_container_with_a_new_volume_heals() -> None:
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
    client.expect_all_writes()


def scheduled_backup() -> None:
    verify = "for backup in /backups/*.backup; do raftctl backup verify $backup; done"
    for node in [1, 2, 3]:
        wait_for(f"{COMPOSE} exec -T node{node} sh -ec '{verify}'")


def restore_after_the_loss_of_all_volumes() -> None:
    run(f"{COMPOSE} exec -T node1 raftctl backup save /backups/manual.backup")
    run(f"{COMPOSE} down; docker volume rm deploy_node1 deploy_node2 deploy_node3")
    start_empty_nodes()
    expect_refusal(INIT, "backups of an earlier cluster")
    run(f"{INIT} --restore /backups/manual.backup")
    wait_for(HEALTH)
    run(f"{COMPOSE} restart")
    wait_for(HEALTH)
    client.expect_all_writes()


if __name__ == "__main__":
    run_stages(
        [
            docker_starts,
            start_empty_nodes,
            creation,
            published_ports,
            clean_stop_as_process_1,
            verify_a_stopped_node,
            a_new_container_with_a_new_volume_heals,
            restart_after_a_crash,
            the_volumes_outlast_the_containers,
            later_start_with_swapped_addresses,
            scheduled_backup,
            restore_after_the_loss_of_all_volumes,
        ],
        diagnosis=f"{COMPOSE} ps --all; {COMPOSE} logs --tail 20",
    )
