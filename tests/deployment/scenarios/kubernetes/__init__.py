"""The Helm chart on a node: a network, sites that join it, an update under load, and a partner.

The site `outside` runs on the host, and reaches the cluster through a node port.
"""

import json
import sys
from pathlib import Path

from rmb_peer import __version__
from tests.deployment import containers
from tests.deployment.cluster import RESTRICTED, Cluster
from tests.deployment.guest import Shell
from tests.deployment.lab import Lab
from tests.deployment.scenarios.kubernetes import node
from tests.deployment.scenarios.kubernetes.load import numbered_load

IMAGE = f"rmb-peer:{__version__}"
RELAY, GATEWAY = "deployment/rmb-relay", "statefulset/rmb-gateway"
SMALL = {"resources": {"requests": {"cpu": "10m"}}}
ECHO = {
    "name": "echo",
    "image": IMAGE,
    "command": ["rmb-peer", "serve", "echo", "--", "cat"],
    "securityContext": RESTRICTED,
}
INVITED = SMALL | {"enabled": True, "invitationSecret": {"name": "invitation"}}
ACME = {
    "relay": {"network": "acme", "domain": f"{node.NODE}:30443", "service": {"type": "NodePort", "nodePort": 30443}},
    "gateway": INVITED | {"containers": [ECHO]},
}
REDIS = {"name": "RMB_REDIS", "valueFrom": {"secretKeyRef": {"name": "redis", "key": "url"}}}
SHARED = INVITED | {"mnemonicSecret": {"name": "me"}}
GLOBEX = {
    "relay": {"network": "globex", "domain": "", "replicas": 1},
    "gateway": SHARED
    | {
        "redisSecret": {"name": "redis"},
        "args": ["--allow", "outside@acme:echo"],
        "containers": [ECHO | {"env": [REDIS]}],
    },
}
UPDATE = {"podAnnotations": {"release": "2"}}


def run(lab: Lab) -> None:
    lab.step("start the control plane, and build the images")
    (cluster := Cluster(lab)).start()
    node.fill(lab, cluster, IMAGE)
    lab.step("start the node")
    guest = lab.boot(memory_mib=4096, own_clock=True)
    node.start(cluster, guest)
    lab.note(f"{containers.STAND_INS}; the pause image runs sleep; the host unpacks the images")
    lab.note("the control plane and CoreDNS run on the host; volumes are local directories; there is no ingress")
    lab.note("the guest's clock is slow and is set every two seconds, so keys in Redis can expire early")
    for step in (create_network, join_from_outside, update, become_partners):
        lab.step(step.__doc__)
        step(lab, cluster, guest)


def create_network(lab: Lab, cluster: Cluster, guest: Shell) -> None:
    """Create a network with two relay pods, and a site that joins it."""
    cluster.namespace("acme")
    cluster.helm("install", "acme", ACME)
    ready(cluster, "acme", RELAY)
    cluster.secret("acme", "invitation", invitation=relay(cluster, "acme", "invite --for lisbon --once"))
    ready(cluster, "acme", GATEWAY)
    cluster.until("the relay's status", lambda: "lisbon" in relay(cluster, "acme", "status"))


def join_from_outside(lab: Lab, cluster: Cluster, guest: Shell) -> None:
    """Call the site from outside the cluster."""
    invitation = relay(cluster, "acme", "invite --for outside --once")
    cluster.until("joining", lambda: peer(cluster, "join", invitation))
    cluster.spawn("outside", *_peer(cluster))
    reaches(cluster, "lisbon")


def update(lab: Lab, cluster: Cluster, guest: Shell) -> None:
    """Replace the relay's and the gateway's pods under load. The site keeps its identity."""
    before = identity(cluster)
    with numbered_load(lab, outside(cluster), "lisbon"):
        replace(cluster, "acme", {"relay": UPDATE, "gateway": UPDATE}, RELAY, GATEWAY)
    assert identity(cluster) == before
    cluster.helm("upgrade", "acme", {"relay": {"replicas": 1}, "gateway": {"replicas": 0}}, "--reuse-values")


def become_partners(lab: Lab, cluster: Cluster, guest: Shell) -> None:
    """Install a second network, whose gateway runs as a standby, and call it as a partner."""
    guest.run(f"systemd-run --unit site-redis valkey-server --bind {node.NODE} --requirepass test --save ''")
    cluster.namespace("globex")
    cluster.secret("globex", "redis", url=f"redis://:test@{node.NODE}:6379")
    peer(cluster, "keys", "new", "--out", mnemonic := cluster.folder / "me.mnemonic")
    cluster.secret("globex", "me", mnemonic=mnemonic.read_text())
    cluster.helm("install", "globex", GLOBEX)
    ready(cluster, "globex", RELAY)
    cluster.secret("globex", "invitation", invitation=relay(cluster, "globex", "invite --for purchasing --once"))
    ready(cluster, "globex", "deployment/rmb-gateway")
    relay(cluster, "globex", f"partner join {relay(cluster, 'acme', 'partner invite globex')}")
    relay(cluster, "acme", "partner share globex outside")
    cluster.until("the site's name", lambda: "purchasing" in relay(cluster, "globex", "sites"))
    relay(cluster, "globex", "partner share acme purchasing")
    reaches(cluster, "purchasing@globex")


def ready(cluster: Cluster, namespace: str, workload: str) -> None:
    """Wait for a rollout. No container may have been restarted."""
    status = ("rollout", "status", workload, "--namespace", namespace, "--timeout=30s")
    cluster.until(workload, lambda: cluster.kubectl(*status))
    for pod in cluster.get(namespace, "pods"):
        for container in (*pod["status"].get("initContainerStatuses", ()), *pod["status"].get("containerStatuses", ())):
            assert not container["restartCount"], f"restarted: {json.dumps(container)}"


def replace(cluster: Cluster, namespace: str, values: dict, *workloads: str) -> None:
    """Upgrade a release, and wait until none of the workloads' former pods is left."""

    def pods() -> set[str]:
        names = tuple(workload.partition("/")[2] for workload in workloads)
        found = [pod["metadata"] for pod in cluster.get(namespace, "pods")]
        return {pod["uid"] for pod in found if pod["name"].startswith(names)}

    before = pods()
    cluster.helm("upgrade", namespace, values, "--reuse-values")
    for workload in workloads:
        ready(cluster, namespace, workload)
    cluster.until("the end of the former pods", lambda: not before & pods(), pause=3)


def inside(cluster: Cluster, namespace: str, workload: str, command: str) -> str:
    return cluster.kubectl("exec", workload, "--namespace", namespace, "--", *command.split()).strip()


def relay(cluster: Cluster, namespace: str, command: str) -> str:
    return inside(cluster, namespace, RELAY, f"rmb-relay {command}")


def identity(cluster: Cluster) -> str:
    return inside(cluster, "acme", GATEWAY, "sha256sum /data/site/me.mnemonic")


def outside(cluster: Cluster) -> Path:
    return cluster.folder / "outside"


def peer(cluster: Cluster, *words: object) -> str:
    return cluster.run(*_peer(cluster), *words)


def reaches(cluster: Cluster, site: str) -> None:
    cluster.until(site, lambda: peer(cluster, "call", site, "echo", "hello").strip() == "hello", pause=5)


def _peer(cluster: Cluster) -> tuple[object, ...]:
    return "env", f"RMB_CONFIG={outside(cluster)}", sys.executable, "-m", "rmb_peer"
