"""The guest as the only node of a cluster whose control plane runs on the host."""

import json
import shutil
import sys
from pathlib import Path

from tests.deployment import containers, link
from tests.deployment.cluster import ADDRESS, Cluster
from tests.deployment.guest import Shell
from tests.deployment.lab import Lab

NODE = "10.99.0.2"
PODS = "10.244.0.0/24"
VOLUMES = 8

CONTAINERD = """version = 2
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "docker.io/library/pause:test"
cni = {bin_dir = "/usr/lib/cni", conf_dir = "/etc/cni/net.d"}
"""
NETWORK = {
    "cniVersion": "1.0.0",
    "name": "pods",
    "plugins": [{"type": "ptp", "ipam": {"type": "host-local", "subnet": PODS, "routes": [{"dst": "0.0.0.0/0"}]}}],
}
KUBELET = {
    "apiVersion": "kubelet.config.k8s.io/v1beta1",
    "kind": "KubeletConfiguration",
    "authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}},
    "authorization": {"mode": "AlwaysAllow"},
    "clusterDNS": [ADDRESS],
    "clusterDomain": "cluster.local",
    "runtimeRequestTimeout": "15m",
    # Less housekeeping, which is costly under emulation.
    "nodeStatusUpdateFrequency": "1m",
    "localStorageCapacityIsolation": False,
    "volumeStatsAggPeriod": "-1s",
}
DNS = """cluster.local:53 {{
    bind {address}
    kubernetes cluster.local {{
        kubeconfig {kubeconfig} test
    }}
}}
"""

START = f"""
modprobe -a tun nf_conntrack
sysctl -qw net.ipv4.ip_forward=1
systemd-run --unit link --property CPUWeight=10000 python3 -IS /opt/link.py {NODE} {ADDRESS} default /dev/vport*p2
mkdir -p /volumes/{{1..{VOLUMES}}}
systemctl start containerd
# Unpacking takes many minutes under emulation, so each image's layer is a placeholder with the files mounted over it.
for file in /opt/images/*/image.tar; do ctr --namespace k8s.io images import "$file"; done
for layer in /var/lib/containerd/*.overlayfs/snapshots/*/fs; do
    mount --bind "/opt/images/$(< "$layer/name")/root" "$layer"
done
flags="--kubeconfig /opt/kubeconfig --hostname-override guest"
systemd-run --unit kube-proxy /opt/kube-proxy $flags --cluster-cidr {PODS} --conntrack-max-per-core 0
systemd-run --unit kubelet /opt/kubelet $flags --config /etc/kubelet.json --node-ip {NODE} --housekeeping-interval 50s
"""


def fill(lab: Lab, cluster: Cluster, tag: str) -> None:
    """Put the node's programs and images into /opt."""
    for file in (
        cluster.programs / "kubelet",
        cluster.programs / "kube-proxy",
        cluster.kubeconfig,
        Path(link.__file__),
    ):
        shutil.copy(file, lab.opt)
    images = {"valkey": containers.valkey(), "pause": containers.pause("pause:test")}
    for name, archive in (images | {"product": containers.product(lab.folder, tag)}).items():
        containers.unpack(archive, lab.opt / "images" / name)


def start(cluster: Cluster, guest: Shell) -> None:
    """Start the scheduler and the name server on the host, and the node's programs in the guest."""
    cluster.component("kube-scheduler")
    (cluster.folder / "Corefile").write_text(DNS.format(address=ADDRESS, kubeconfig=cluster.kubeconfig))
    cluster.spawn("coredns", cluster.programs / "coredns")
    cluster.spawn("link", sys.executable, link.__file__, ADDRESS, NODE, PODS, "link")
    cluster.apply(*map(_volume, range(1, VOLUMES + 1)))
    guest.write("/etc/containerd/config.toml", CONTAINERD)
    guest.write("/etc/cni/net.d/pods.conflist", json.dumps(NETWORK))
    guest.write("/etc/kubelet.json", json.dumps(KUBELET))
    guest.run(START)
    cluster.until("the node", lambda: cluster.kubectl("wait", "--for=condition=Ready", "node/guest"))
    guest.until("systemctl is-active kube-proxy && iptables -t nat -S KUBE-SERVICES", pause=5)


def _volume(number: int) -> dict:
    """Unlike a `hostPath` volume, a local one belongs to root and gets the pod's `fsGroup`, as a cloud's disk does."""
    here = {"key": "kubernetes.io/hostname", "operator": "In", "values": ["guest"]}
    spec = {
        "capacity": {"storage": "8Gi"},
        "accessModes": ["ReadWriteOnce"],
        "local": {"path": f"/volumes/{number}"},
        "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [here]}]}},
    }
    return {"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": f"local-{number}"}, "spec": spec}
