"""Follows "Deploy in Kubernetes" in the book."""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import yaml

import book
from client import Client
from kubernetes_cluster import IMAGE, kubernetes_starts
from shell import expect_output, expect_refusal, run, start, wait_for
from stages import run_stages

MANIFEST = Path("docs/deploy/kubernetes.yaml")
HEALTH = "raftctl health --all-members"

client = Client("store:7001", "certs/client")


def edit_manifest() -> None:
    """Makes the edits that the book asks for, and fits five pods on a small machine."""
    objects = list(yaml.safe_load_all(MANIFEST.read_text()))
    stateful_set = next(it for it in objects if it["kind"] == "StatefulSet")
    container = stateful_set["spec"]["template"]["spec"]["containers"][0]
    container["image"] = IMAGE
    container["resources"]["requests"]["cpu"] = "200m"
    MANIFEST.write_text(yaml.safe_dump_all(objects))


def wait_until_healthy(pods: int = 3) -> None:
    names = " ".join(f"raft-{pod}" for pod in range(1, pods + 1))
    wait_for(f"kubectl wait --for condition=Ready --timeout 5s pod {names}; {HEALTH}", 120)


def follow(heading: str) -> None:
    for command in book.commands(heading, book.KUBERNETES):
        run(command)


@contextmanager
def waiting_pods() -> Iterator[str]:
    """Checks that three empty pods run and wait. Forwards a port to one, and yields the book's `init`."""
    for pod in [1, 2, 3]:
        has_started = "'jsonpath={.status.containerStatuses[0].started}'"
        wait_for(f"kubectl get pod raft-{pod} --output {has_started} | grep -x true", 120)
        wait_for(f"kubectl logs raft-{pod} | grep 'raftctl init'")
    run("kubectl wait --for condition=Ready=false --timeout 5s pod raft-1 raft-2 raft-3")
    *_start_pods, forward, init = book.commands("Start the pods", book.KUBERNETES)
    forwarder = start("port-forward", f"exec {forward.removesuffix(' &')}")
    try:
        wait_for("curl --fail --no-progress-meter --cacert certs/client/ca.pem https://localhost:7001/livez")
        expect_refusal(f"{HEALTH} --node localhost:7001", "raftctl init")
        yield init
    finally:
        forwarder.terminate()
        forwarder.wait()


def each_pod_needs_its_own_machine() -> None:
    edit_manifest()
    Path("backups.env").write_text("RAFT_BACKUP_TO=/backups\n")
    *start_pods, _forward, _init = book.commands("Start the pods", book.KUBERNETES)
    for command in start_pods:
        run(command)
    run("echo $(kubectl get service store --output jsonpath={.spec.clusterIP}) store >>/etc/hosts")
    os.environ.update(RAFTCTL_NODE="store:7001", RAFTCTL_CERTS="certs/operator")
    wait_for("kubectl get pods --output jsonpath={..message} | grep anti-affinity")
    # The anti-affinity ignores a machine without this label.
    run("kubectl label node box kubernetes.io/hostname-")


def creation() -> None:
    follow("If the first start hangs")
    with waiting_pods() as init:
        # DNS can still have the addresses of the deleted pods.
        wait_for(init, 120)
    wait_until_healthy()
    wait_for("kubectl get pdb raft --output jsonpath={.status.disruptionsAllowed} | grep -x 1")


def port_forwarding() -> None:
    forwarder = start("port-forward", "exec kubectl port-forward service/store 7001")
    wait_for(f"{HEALTH} --node localhost:7001")
    forwarder.terminate()


def rolling_restart() -> None:
    with client.writing():
        for pod in [3, 2, 1]:
            run(f"kubectl delete pod raft-{pod}")
            wait_until_healthy()


def a_new_pod_with_a_new_volume_heals() -> None:
    with client.writing():
        run("kubectl delete pvc data-raft-2 --wait=false; kubectl delete pod raft-2")
        wait_until_healthy()


def grow_to_five() -> None:
    for pod in [4, 5]:
        names = " ".join(f"--node {pod}={name}" for name in [f"raft-{pod}.raft", "store", "localhost"])
        run(f"raftctl certs new --cluster 1 {names}")
        run(f"kubectl create secret generic raft-node-{pod} --from-file=certs/node-{pod}")
    with client.writing():
        run("kubectl scale statefulset raft --replicas 5")
        wait_until_healthy(pods=5)
        run("raftctl resize 5")
        wait_until_healthy(pods=5)


def shrink_to_three() -> None:
    with client.writing():
        # The hardest case removes the leader.
        run("raftctl leader move 5")
        follow("Remove pods")
        wait_until_healthy()


def recovery_from_a_lost_majority() -> None:
    # The leader has every acknowledged write.
    run("raftctl leader move 3")
    run("kubectl delete pvc data-raft-1 data-raft-2 --wait=false")
    run("kubectl delete pod raft-1 raft-2 --now")
    run("kubectl wait --for condition=Ready=false --timeout 60s pod raft-3")
    follow("Recover from a lost majority")
    wait_until_healthy()
    client.put()
    client.expect_all_writes()


def restore_after_the_loss_of_all_volumes() -> None:
    run("raftctl backup save manual.backup")
    run("kubectl scale statefulset raft --replicas 0")
    run("kubectl wait --for delete --timeout 90s pod --selector app=raft")
    run("kubectl delete pvc data-raft-1 data-raft-2 data-raft-3")
    run("kubectl scale statefulset raft --replicas 3")
    with waiting_pods() as init:
        run("kubectl exec --stdin raft-1 -- sh -c 'cat >/backups/manual.backup' <manual.backup")
        wait_for(f"{init} --restore /backups/manual.backup", 120)
    wait_until_healthy()
    client.expect_all_writes()


def no_setting_has_changed() -> None:
    # Each change of the pods' template adds a revision.
    expect_output("kubectl get controllerrevisions --no-headers | wc -l", "1")


if __name__ == "__main__":
    run_stages(
        [
            kubernetes_starts,
            each_pod_needs_its_own_machine,
            creation,
            port_forwarding,
            rolling_restart,
            a_new_pod_with_a_new_volume_heals,
            grow_to_five,
            shrink_to_three,
            recovery_from_a_lost_majority,
            restore_after_the_loss_of_all_volumes,
            no_setting_has_changed,
        ],
        diagnosis="""
            kubectl events --types Warning | tail -n 15
            kubectl get pods,pvc
            kubectl logs --selector app=raft --prefix --tail 20""",
    )
