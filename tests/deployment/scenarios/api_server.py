"""A real API server admits the chart's pods at the Pod Security level `restricted`, also after an upgrade.

There is no node, so the pods are created and never started.
"""

from pathlib import Path

from tests.deployment import image
from tests.deployment.cluster import CHART, RESTRICTED, Cluster
from tests.deployment.host import Failure
from tests.deployment.lab import Lab

RELEASE_3, RELEASE_4 = "963c9577", "0e5827d5"
MNEMONIC = {"enabled": True, "mnemonicSecret": {"name": "me"}}
INVITATION = {"enabled": True, "invitationSecret": {"name": "invitation"}}
REDIS = {"redisSecret": {"name": "redis"}}
SETTINGS = {"settings": '[bridge.nats]\nserver = "nats://nats:4222"'}
SERVICE = {"name": "calc", "image": "calc"}
INGRESS = {"ingress": {"enabled": True, "className": "nginx", "tlsSecret": "tls"}}
NETWORK = {"network": "acme", "domain": ""}
PASSWORD = {"passwordSecret": {"name": "valkey"}}
PARALLEL = {"podManagementPolicy": "Parallel"}
PLACED = {"podLabels": {"team": 7}, "podSpec": {"nodeSelector": {"disk": "ssd"}, "tolerations": [{"key": "rmb"}]}}

OPEN = {"args": ["--admission=open"]}
SHAPES = {
    "defaults": {"relay": OPEN},
    "primary": {
        "relay": {
            "network": "acme",
            "domain": "203.0.113.7:8080",
            "service": {"type": "LoadBalancer", "externalTrafficPolicy": "Local"},
        },
        "gateway": INVITATION | {"containers": [SERVICE | {"securityContext": RESTRICTED}]},
    },
    "placed": {
        "strict": True,
        "userId": "auto",
        "relay": PLACED | NETWORK | {"ownTls": True},
        "valkey": PLACED | PARALLEL | PASSWORD | {"args": ["--appendfsync", "always"]},
        "gateway": PLACED | PARALLEL | INVITATION | {"maxMemory": "256MiB"},
        "bridge": PLACED | PARALLEL | INVITATION | MNEMONIC | SETTINGS,
    },
    "further-relay": {"relay": INGRESS | REDIS | {"joinSecret": {"name": "join"}, "keySecret": {"name": "key"}}},
    "standbys": {
        "relay": {"enabled": False},
        "gateway": INVITATION | MNEMONIC | REDIS | {"replicas": 2},
        "bridge": INVITATION | MNEMONIC | SETTINGS | {"replicas": 2, "directPort": 4711},
    },
}
EARLIER_SHAPES = {
    "earlier": {"relay": OPEN, "gateway": MNEMONIC, "bridge": MNEMONIC | SETTINGS},
    "earlier-standbys": {
        "relay": INGRESS | REDIS | OPEN,
        "gateway": MNEMONIC | REDIS | {"replicas": 2},
        "bridge": MNEMONIC | SETTINGS | REDIS | {"replicas": 2},
    },
}
UPGRADES = {
    RELEASE_3: EARLIER_SHAPES,
    RELEASE_4: {f"earlier-{name}": SHAPES[name] for name in ("primary", "further-relay")},
}


def run(lab: Lab) -> None:
    lab.step("start the control plane")
    (cluster := Cluster(lab)).start()
    for name, values in SHAPES.items():
        lab.step(f"install: {name}")
        install(cluster, name, values)
        admitted(cluster, name)

    lab.step("a container without a security context, and the node's network, are rejected")
    too_open = {
        "gateway": MNEMONIC | {"containers": [SERVICE]},
        "bridge": MNEMONIC | SETTINGS | {"hostNetwork": True},
    }
    for part, values in too_open.items():
        install(cluster, part, {"relay": {"enabled": False}, part: values})
        rejected("violates PodSecurity", admitted, cluster, part)

    lab.step("a release name that this version rejects for a Service gets the chart's advice")
    rejected("starts with a letter", cluster.run, cluster.programs / "helm", "install", "1shop", CHART)

    lab.step("strict rejects a mistyped key, which is otherwise a warning")
    mistyped = {"relay": {"networkName": "acme"}}
    rejected("relay.networkName is not a value", cluster.helm, "upgrade", "placed", mistyped, "--reuse-values")
    assert "WARNING: relay.networkName" in cluster.helm("upgrade", "defaults", mistyped, "--reuse-values")

    lab.step("with Parallel, an upgrade replaces pods that are not ready")
    cluster.helm("upgrade", "placed", {"userId": 1000660000}, "--reuse-values")
    admitted(cluster, "placed")

    for commit, shapes in UPGRADES.items():
        image.copy_source(lab.folder / commit, commit)
        for name, values in shapes.items():
            lab.step(f"upgrade from {commit}: {name}")
            upgrade(cluster, name, values, lab.folder / commit / "deploy/helm/rmb")

    lab.step("give an upgraded release the values of a new one")
    modernise(cluster, "earlier-primary")

    lab.step("adopt the upgraded relay's twins into a network")
    rejected("set relay.ownTls to false", cluster.helm, "upgrade", "earlier", {"relay": NETWORK}, "--reuse-values")
    cluster.helm("upgrade", "earlier", {"relay": NETWORK | {"ownTls": False, "args": []}}, "--reuse-values")
    admitted(cluster, "earlier")
    lab.note(cluster.kubectl("version").splitlines()[-1])


def install(cluster: Cluster, namespace: str, values: dict, **options: Path) -> None:
    cluster.namespace(namespace)
    cluster.helm("install", namespace, values, **options)


def upgrade(cluster: Cluster, namespace: str, values: dict, earlier: Path) -> None:
    kinds = "persistentvolumeclaims,services,statefulsets,deployments"
    install(cluster, namespace, values, chart=earlier)
    admitted(cluster, namespace)
    before = ids(cluster, namespace, kinds)
    passwords = set()
    for given, flags in (({}, ["--reuse-values"]), (values, [])):
        assert "is not a value" not in cluster.helm("upgrade", namespace, given, *flags)
        secret = ("secret", "rmb-valkey-password", "--ignore-not-found", "--output=jsonpath={.data.password}")
        passwords.add(cluster.kubectl("get", *secret, "--namespace", namespace))
        # A StatefulSet replaces its pods by itself only once they are ready.
        cluster.kubectl("delete", "pods", "--all", "--namespace", namespace)
        admitted(cluster, namespace)
    assert ids(cluster, namespace, kinds) == before, "the upgrade has replaced or added a volume, service or workload"
    assert len(passwords) == 1, "an upgrade has changed Valkey's password"


def modernise(cluster: Cluster, namespace: str) -> None:
    """Follow the manual's steps for a release from before 0.5.0."""
    before = ids(cluster, namespace, "persistentvolumeclaims")
    values = {"strict": True, "valkey": PASSWORD | PARALLEL, "gateway": PARALLEL}
    cluster.kubectl(
        "delete", "statefulset", "--selector=app.kubernetes.io/instance=rmb", "--cascade=orphan", "-n", namespace
    )
    cluster.helm("upgrade", namespace, values, "--reuse-values")
    admitted(cluster, namespace)
    assert ids(cluster, namespace, "persistentvolumeclaims") == before


def ids(cluster: Cluster, namespace: str, kinds: str) -> set[str]:
    return {one["metadata"]["uid"] for one in cluster.get(namespace, kinds)}


def admitted(cluster: Cluster, namespace: str) -> None:
    """Wait until each workload has a pod of its current template. Fail if one is forbidden."""

    def outcome() -> list[str] | bool:
        found = cluster.get(namespace, "events,deployments,statefulsets")
        if forbidden := [one["message"] for one in found if "violates PodSecurity" in one.get("message", "")]:
            return forbidden
        workloads = [one for one in found if one["kind"] in ("Deployment", "StatefulSet")]
        return bool(workloads) and all(
            one["status"].get("observedGeneration") == one["metadata"]["generation"]
            and one["status"].get("updatedReplicas")
            for one in workloads
        )

    if (result := cluster.until(f"the pods in {namespace}", outcome, 300)) is not True:
        raise Failure(result[0])


def rejected(reason: str, action, *arguments: object) -> None:
    try:
        action(*arguments)
    except Failure as error:
        if reason not in str(error):
            raise
    else:
        raise Failure(f"expected a rejection with {reason!r}")
