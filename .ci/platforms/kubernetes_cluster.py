"""Starts a Kubernetes of one machine. Its components are plain processes, so they need no images."""

import json
import os

from docker_engine import HOST, start_docker
from shell import STATE, expect, run, start, wait_for, write

IMAGE = "localhost/raft-example:check"
PAUSE_IMAGE = "localhost/pause:1"
KUBECONFIG = "/etc/kubernetes/super-admin.conf"
PKI = "/etc/kubernetes/pki"
POD_NETWORK = "10.2.0.0/24"
SERVICE_NETWORK = "10.96.0.0/12"
VOLUMES = 16

CONTAINERD = f"""version = 2
root = "/state/containerd"
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "{PAUSE_IMAGE}"
restrict_oom_score_adj = true
disable_apparmor = true
cni = {{ bin_dir = "/usr/lib/cni", conf_dir = "/state/cni" }}
"""
BRIDGE = {
    "type": "bridge",
    "bridge": "pods",
    "isDefaultGateway": True,
    "hairpinMode": True,
    "ipam": {"type": "host-local", "subnet": POD_NETWORK},
}
KUBELET = {
    "apiVersion": "kubelet.config.k8s.io/v1beta1",
    "kind": "KubeletConfiguration",
    "featureGates": {"KubeletInUserNamespace": True},
    "authentication": {"x509": {"clientCAFile": f"{PKI}/ca.crt"}},
    "failSwapOn": False,
    "oomScoreAdj": 0,
    "clusterDNS": [HOST],
    "clusterDomain": "cluster.local",
    # The host's disk may be nearly full, and no registry could replace a deleted image.
    "imageGCHighThresholdPercent": 100,
    "evictionHard": {"nodefs.available": "100Mi"},
}
# Records live for 30 seconds, as in a cluster from kubeadm.
COREFILE = """.:53 {{
    kubernetes cluster.local {{
        kubeconfig {kubeconfig} {context}
        ttl 30
    }}
    cache 30
}}
"""
VOLUME = """
apiVersion: v1
kind: PersistentVolume
metadata:
  name: volume-{number}
spec:
  capacity:
    storage: 20Gi
  accessModes: [ReadWriteOnce]
  local:
    path: /state/volumes/{number}
  nodeAffinity:
    required:
      nodeSelectorTerms:
        - matchExpressions:
            - key: kubernetes.io/os
              operator: Exists
"""


def build_images() -> None:
    docker = start_docker("--iptables=false --bridge=none")
    run(f"""
        docker build --network none --file docs/deploy/Dockerfile --tag {IMAGE} .
        tar -c -C /usr/bin catatonit | docker import -c 'ENTRYPOINT ["/catatonit", "-P"]' - {PAUSE_IMAGE}
        docker save --output /state/images.tar {IMAGE} {PAUSE_IMAGE}""")
    docker.terminate()
    docker.wait(60)


def start_containerd() -> None:
    write(STATE / "containerd.toml", CONTAINERD)
    network = {"cniVersion": "1.0.0", "name": "pods", "plugins": [BRIDGE]}
    write(STATE / "cni/pods.conflist", json.dumps(network))
    start("containerd", "exec containerd --config /state/containerd.toml")
    wait_for("ctr --namespace k8s.io images import /state/images.tar")


def start_control_plane() -> None:
    # Without a version, kubeadm would look up the latest one.
    version = run("kubeadm version --output short").partition("-")[0]
    for phase in ["certs all", "kubeconfig super-admin"]:
        run(f"kubeadm init phase {phase} --apiserver-advertise-address {HOST} --kubernetes-version {version}")
    os.environ["KUBECONFIG"] = KUBECONFIG
    start("etcd", "exec etcd --data-dir /run/etcd")
    start(
        "apiserver",
        f"""cd {PKI}; exec kube-apiserver --etcd-servers http://127.0.0.1:2379 --advertise-address {HOST} \
            --service-cluster-ip-range {SERVICE_NETWORK} --client-ca-file ca.crt \
            --tls-cert-file apiserver.crt --tls-private-key-file apiserver.key \
            --service-account-key-file sa.pub --service-account-signing-key-file sa.key \
            --service-account-issuer https://localhost \
            --kubelet-client-certificate apiserver-kubelet-client.crt \
            --kubelet-client-key apiserver-kubelet-client.key""",
    )
    wait_for("kubectl get --raw /readyz", 120)
    options = f"--kubeconfig {KUBECONFIG} --leader-elect=false"
    start("controllers", f"exec kube-controller-manager {options} --root-ca-file {PKI}/ca.crt")
    start("scheduler", f"exec kube-scheduler {options}")


def start_machine() -> None:
    write(STATE / "kubelet.json", json.dumps(KUBELET))
    start(
        "kubelet",
        f"""exec kubelet --kubeconfig {KUBECONFIG} --config /state/kubelet.json --root-dir /state/kubelet \
            --node-ip {HOST}""",
    )
    run(f"ip route add {SERVICE_NETWORK} dev lan")
    # With the zeros, kube-proxy leaves the kernel's global settings alone.
    start(
        "proxy",
        f"""exec kube-proxy --kubeconfig {KUBECONFIG} --cluster-cidr {POD_NETWORK} --oom-score-adj 0 \
            --conntrack-max-per-core 0 --conntrack-tcp-timeout-established 0 \
            --conntrack-tcp-timeout-close-wait 0""",
    )
    context = run("kubectl config current-context")
    write(STATE / "Corefile", COREFILE.format(kubeconfig=KUBECONFIG, context=context))
    start("dns", "exec coredns -conf /state/Corefile")
    wait_for("kubectl get node box | grep -w Ready; kubectl get serviceaccount default", 120)


def create_volumes() -> None:
    for number in range(VOLUMES):
        # A new ext4 volume has this directory.
        (STATE / f"volumes/{number}/lost+found").mkdir(mode=0o700, parents=True)
    run("kubectl create -f -", stdin="---".join(VOLUME.format(number=number) for number in range(VOLUMES)))


def kubernetes_starts() -> None:
    memory = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
    expect(memory >= 6 * 2**30, "five pods need a machine with 6 GiB of memory; use a larger one")
    build_images()
    start_containerd()
    start_control_plane()
    start_machine()
    create_volumes()
    run("kubectl label namespace default pod-security.kubernetes.io/enforce=restricted")
