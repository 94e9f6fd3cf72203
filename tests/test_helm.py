"""The Helm chart: rendered by Helm itself, valid for Kubernetes, and right for our programs."""

import argparse
import asyncio
import os
import re
import subprocess
import sys
from collections.abc import Iterator
from itertools import pairwise
from pathlib import Path
from typing import Any

import pytest
import yaml
from redis.asyncio import Redis
from redis.connection import parse_url
from redis.exceptions import AuthenticationError

import rmb_peer
from relay.commands import status
from relay.commands.relay_locator import add_locator_flags, find_relay
from relay.settings.flags import parse_arguments
from relay.settings.location import location_of
from rmb_peer.commands.check_config import check_bridge
from rmb_peer.embedded.valkey import _binary
from rmb_peer.gateway.configuration.config import load_site
from rmb_peer.protocol.invitation import Invitation
from rmb_peer.protocol.secret import mnemonic_of
from rmb_peer.store.url import normal_url
from tests.support.command_lines import check_command_line
from tests.support.named_network import relay_on
from tests.support.ports import server_port
from tests.support.processes import ROOT, background
from tests.support.services import valkey

helm = pytest.importorskip("helm_python", reason="Helm is not installed: pip install helm-python-sdk")
CHART = ROOT / "deploy" / "helm" / "rmb"
SECRET = {"mnemonicSecret": {"name": "me"}}
SUBJECTS = '[bridge.nats]\nserver = "nats://nats:4222"\n[[bridge.publish.subjects]]\nsubject = "a.>"\nstream = "A"'
EXTRAS = {
    "env": [{"name": "AWS_REGION", "value": "eu-west-1"}],
    "envFrom": [{"secretRef": {"name": "aws"}}],
    "volumes": [{"name": "nats", "secret": {"secretName": "nats"}}],
    "volumeMounts": [{"name": "nats", "mountPath": "/etc/nats"}],
    "podAnnotations": {"team": "a"},
    "serviceAccountName": "role",
}
BRIDGE = SECRET | {"enabled": True, "settings": SUBJECTS}
GATEWAY = SECRET | {"enabled": True}
REDIS = {"redisSecret": {"name": "redis"}}
INVITED = {"enabled": True, "invitationSecret": {"name": "invitation"}}
NETWORK = {"network": "acme", "domain": ""}
JOINING = {"joinSecret": {"name": "join"}, "domain": "203.0.113.8:8080"}
INGRESS = {"ingress": {"enabled": True}, "domain": "relay.example.org"}
PASSWORD = {"passwordSecret": {"name": "valkey"}}
STRICT = {"strict": True, "valkey": PASSWORD, "relay": {"args": ["--admission", "open"]}}
PLACED = {
    "podLabels": {"team": 7, "app.kubernetes.io/component": "other"},
    "podSpec": {"nodeSelector": {"disk": "ssd"}, "securityContext": {"supplementalGroups": [1000660000]}},
    "containerSecurityContext": {"runAsNonRoot": False},
}
PARALLEL = {"podManagementPolicy": "Parallel"}
VALUES: dict[str, dict[str, Any]] = {
    "as it comes": {},
    "one relay": {"relay": {"replicas": 1, "args": ["--admission", "ticket"], "trustedProxies": ["10.0.0.0/8"]}},
    "store of one's own": {"relay": {"redisSecret": {"name": "store"}}},
    "open to the world": {"relay": {"ingress": {"enabled": True, "className": "nginx", "tlsSecret": "tls"}}},
    "a service beside its gateway": {
        "gateway": SECRET | {"enabled": True, "containers": [{"name": "calc", "image": "example/calc"}]}
    },
    "all extras": {
        "relay": EXTRAS | {"keySecret": {"name": "key"}, "redisSecret": {"name": "store"}},
        "gateway": EXTRAS | SECRET | {"enabled": True},
        "bridge": EXTRAS | BRIDGE | {"directPort": 4711, "hostNetwork": True, "args": ["--relay-bytes", "1GiB"]},
    },
    "two of everything": {
        "relay": REDIS | {"redisReplicas": 1},
        "gateway": GATEWAY | REDIS | {"replicas": 2, "redisReplicas": 2},
        "bridge": BRIDGE | REDIS | {"replicas": 2},
    },
    "a network": {"relay": NETWORK | {"service": {"type": "NodePort", "nodePort": 30443}}, "gateway": INVITED},
    "a further relay, and standbys that join": {
        "relay": JOINING,
        "gateway": INVITED | SECRET | REDIS,
        "bridge": INVITED | BRIDGE,
    },
    "placed": {
        "strict": True,
        "relay": PLACED | NETWORK | {"keySecret": {"name": "key"}},
        "valkey": PLACED | PARALLEL | PASSWORD,
        "gateway": PLACED | PARALLEL | INVITED | SECRET | {"maxMemory": "256Mi"},
        "bridge": PLACED | PARALLEL | INVITED | BRIDGE,
    },
    "a bridge alone": {
        "relay": {"enabled": False},
        "bridge": SECRET | {"enabled": True, "relay": "wss://relay.example.org", "settings": SUBJECTS},
    },
}


def with_admission(values):
    """Make a relay open if its values say nothing about who may use it."""
    relay = values.get("relay") or {}
    return values if relay.keys() & {"network", "joinSecret", "args"} else values | {"relay": relay | STRICT["relay"]}


def rendered(values: dict[str, Any], release: str = "demo") -> list[dict[str, Any]]:
    with helm.Chart.load(str(CHART)) as chart:
        files = chart.render(with_admission(values), name=release, namespace="default")
    texts = [text for name, text in files.items() if name.endswith(".yaml")]
    return [found for text in texts for found in yaml.safe_load_all(text) if found]


def pods(objects: list[dict[str, Any]]) -> Iterator[tuple[dict[str, Any], dict[str, Any]]]:
    """What makes pods, and the template of each."""
    yield from ((one, one["spec"]["template"]) for one in objects if one["kind"] in ("Deployment", "StatefulSet"))


@pytest.fixture(params=VALUES.values(), ids=VALUES)
def objects(request: pytest.FixtureRequest) -> list[dict[str, Any]]:
    """The chart with some values."""
    return rendered(request.param)


@pytest.mark.release
def test_kubernetes_takes_it(objects: list[dict[str, Any]]) -> None:
    """Each object has the form that the interface asks for; none comes twice."""
    kubernetes = pytest.importorskip("kubernetes_validate")
    assert objects
    for one in objects:
        kubernetes.validate(one, kubernetes.latest_version(), strict=True)
    names = [(one["kind"], one["metadata"]["name"]) for one in objects]
    assert len(names) == len(set(names))


def test_our_programs_understand_their_flags(objects: list[dict[str, Any]]) -> None:
    """They write only where a volume is, and have no more rights than they need."""
    for _, template in pods(objects):
        volumes = {volume["name"] for volume in template["spec"]["volumes"]} if "volumes" in template["spec"] else set()
        for container in template["spec"]["containers"]:
            if container["image"].startswith("rmb-peer:"):
                words = [*container["command"], *container["args"]]
                check_command_line(words)
                assert not any("$(" in word for word in words), "a secret would be in the process list"
                assert container["securityContext"]["readOnlyRootFilesystem"]
                assert {mount["name"] for mount in container["volumeMounts"]} <= volumes | {"data"}


def test_names_lead_somewhere(objects: list[dict[str, Any]]) -> None:
    """Selectors find pods, services and probes find ports, and addresses in flags are services."""
    labels = [template["metadata"]["labels"].items() for _, template in pods(objects)]
    ports = {
        port["name"]
        for _, template in pods(objects)
        for c in template["spec"]["containers"]
        for port in c.get("ports", [])
    }
    services = {one["metadata"]["name"] for one in objects if one["kind"] == "Service"}
    for one in objects:
        spec = one.get("spec", {})
        selector = spec.get("selector") or spec.get("podSelector")
        if selector:
            assert any(selector.get("matchLabels", selector).items() <= each for each in labels), one
        if one["kind"] == "Service":
            assert {port["targetPort"] for port in spec["ports"]} <= ports
    for _, template in pods(objects):
        for container in template["spec"]["containers"]:
            for word in container.get("args", []):
                host = word.partition("://")[2].partition(":")[0]
                assert not host.startswith("demo-") or host in services, word


def test_the_relay_knows_itself_by_every_name() -> None:
    """Those inside the cluster and outside list it by different ones."""
    (deployment, template), *_ = pods(rendered({}))
    args = template["spec"]["containers"][0]["args"]
    domains = [after for flag, after in pairwise(args) if flag == "--domain"]
    assert domains == ["relay.example.org", f"{deployment['metadata']['name']}:8080"]


@pytest.mark.slow
def test_the_bridge_understands_its_settings(tmp_path: Path) -> None:
    """The file that the chart writes around the user's text."""
    (secret,) = (one for one in rendered(VALUES["a bridge alone"]) if one["kind"] == "Secret")
    (tmp_path / "bridge.toml").write_text(secret["stringData"]["bridge.toml"])
    check_bridge(tmp_path / "bridge.toml")


@pytest.mark.parametrize("part", ["gateway", "bridge"])
def test_what_must_be_given_is_asked_for(part: str) -> None:
    """An identity; the error says how to make one."""
    with pytest.raises(helm.HelmError, match="rmb-peer keys new"):
        rendered({part: {"enabled": True}})


@pytest.mark.slow
def test_the_example_of_the_manual_works() -> None:
    """Its values are those of the chart, which knows each of them."""
    page = (ROOT / "docs/operations/kubernetes.md").read_text(encoding="utf-8")
    found = set()
    for values in map(yaml.safe_load, re.findall(r"```yaml\n(.*?)```", page, re.S)):
        if "strict" not in values:  # an addition to the first example
            values["relay"] = NETWORK | values.get("relay", {})
        found |= {c["name"] for _, template in pods(rendered(STRICT | values)) for c in template["spec"]["containers"]}
    assert found == {"gateway", "calc", "relay", "valkey", "bridge"}


def test_helm_has_no_complaint() -> None:
    """And the chart installs the image of this release."""
    assert helm.lint(str(CHART))["errors"] == []
    assert yaml.safe_load((CHART / "Chart.yaml").read_text())["appVersion"] == rmb_peer.__version__


def valkey_command(values, folder):
    (container,) = pod_of("valkey", {"valkey": values})["spec"]["containers"]
    words = [word.replace("/data", str(folder)) for word in (*container["command"], *container["args"])]
    return [*words, "--port", "0", "--unixsocket", "socket"], {"PATH": f"{Path(_binary()).parent}:{os.defpath}"}


def warnings(values):
    with helm.Chart.load(str(CHART)) as chart:
        notes = chart.render(with_admission(values), name="demo", namespace="default")["rmb/templates/NOTES.txt"]
    return re.findall(r"^WARNING: (.*)", notes, re.M)


def pod_of(part, values):
    (template,) = (template for one, template in pods(rendered(values)) if one["metadata"]["name"].endswith(part))
    return template


@pytest.mark.parametrize("part", ["relay", "gateway", "bridge"])
def test_each_part_gets_variables_volumes_and_a_service_account(part):
    template = pod_of(part, VALUES["all extras"])
    pod, container = template["spec"], template["spec"]["containers"][0]
    assert container["env"][-1:] == EXTRAS["env"]
    assert container["envFrom"] == EXTRAS["envFrom"]
    assert (pod["volumes"][-1:], container["volumeMounts"][-1:]) == (EXTRAS["volumes"], EXTRAS["volumeMounts"])
    assert (pod["serviceAccountName"], template["metadata"]["annotations"]["team"]) == ("role", "a")


@pytest.mark.parametrize(("http", "port"), [("", 9090), ('[bridge]\nhttp = "0.0.0.0:3000"  # 1\n', 3000)])
def test_a_bridge_has_probes_and_ports(http, port):
    template = pod_of("bridge", {"bridge": BRIDGE | {"settings": http + SUBJECTS, "directPort": 4711}})
    (container,) = template["spec"]["containers"]
    assert {("--http", f"[::]:{port}"), ("--direct-listen", ":4711")} <= set(pairwise(container["args"]))
    assert container["ports"] == [
        {"name": "admin", "containerPort": port},
        {"name": "direct", "containerPort": 4711, "protocol": "UDP"},
    ]
    assert {probe["httpGet"]["path"] for name, probe in container.items() if name.endswith("Probe")} == {"/healthz"}


@pytest.mark.slow
def test_changed_settings_restart_the_bridge():
    changes = ({}, {}, {"settings": SUBJECTS.replace("nats:4222", "other:4222")}, {"relay": "wss://other"})
    first, same, *changed = (pod_of("bridge", {"bridge": BRIDGE | change}) for change in changes)
    assert first == same
    assert first not in changed


def test_added_containers_keep_their_user():
    pod = pod_of("gateway", VALUES["a service beside its gateway"])["spec"]
    assert not any(name.startswith("runAs") for name in pod["securityContext"])
    assert pod["containers"][0]["securityContext"]["runAsUser"] == 10001


def test_the_ingress_accepts_the_largest_message():
    (ingress,) = (one for one in rendered(VALUES["open to the world"]) if one["kind"] == "Ingress")
    assert ingress["metadata"]["annotations"]["nginx.ingress.kubernetes.io/proxy-body-size"] == "17m"


def test_the_relay_waits_only_for_the_valkey_of_the_chart():
    (waiting,) = pod_of("relay", {})["spec"]["initContainers"]
    assert "-h demo-rmb-valkey ping" in waiting["command"][-1]
    assert "initContainers" not in pod_of("relay", VALUES["store of one's own"])["spec"]


def test_the_relay_gets_a_private_copy_of_its_key(tmp_path):
    pod = pod_of("relay", VALUES["all extras"])["spec"]
    (copying,) = pod["initContainers"]
    *words, source, target = copying["command"]
    assert ("--key-file", target) in pairwise(pod["containers"][0]["args"])
    assert [mount["mountPath"] for mount in copying["volumeMounts"]] == [str(Path(p).parent) for p in (source, target)]
    (tmp_path / "secret").touch(0o640)
    subprocess.run([*words, tmp_path / "secret", tmp_path / "copy"], check=True)
    assert (tmp_path / "copy").stat().st_mode & 0o777 == 0o600


def test_standbys_share_a_redis_and_have_a_budget():
    objects = rendered(VALUES["two of everything"])
    made = {one["metadata"]["name"].removeprefix("demo-rmb-"): one for one, _ in pods(objects)}
    budgets = {one["metadata"]["name"]: one["spec"] for one in objects if one["kind"] == "PodDisruptionBudget"}
    assert {name: spec["maxUnavailable"] for name, spec in budgets.items()} == {f"demo-rmb-{name}": 1 for name in made}
    containers = {name: one["spec"]["template"]["spec"]["containers"][0] for name, one in made.items()}
    for name in ("gateway", "bridge"):
        spec, container = made[name]["spec"], containers[name]
        assert (spec["replicas"], container["readinessProbe"]["httpGet"]["path"]) == (2, "/readyz")
        assert spec["template"]["spec"]["topologySpreadConstraints"]
        assert {"--standby", "--redis"} & set(container["args"]) == {"--standby"}
        assert {"name": "RMB_REDIS", "valueFrom": {"secretKeyRef": {"name": "redis", "key": "url"}}} in container["env"]
    for name, count in (("relay", "1"), ("gateway", "2")):
        assert ("--redis-replicas", count) in pairwise(containers[name]["args"])
    assert made["gateway"]["spec"]["strategy"]["rollingUpdate"] == {"maxSurge": 1, "maxUnavailable": 0}
    assert {"name": "data", "emptyDir": {}} in made["gateway"]["spec"]["template"]["spec"]["volumes"]
    assert made["bridge"]["spec"]["volumeClaimTemplates"]


@pytest.mark.parametrize(
    ("part", "values", "has_standby"),
    [
        ("gateway", GATEWAY, False),
        ("gateway", GATEWAY | REDIS, True),  # an update runs two pods
        ("gateway", GATEWAY | dict.fromkeys(("replicas", "redisSecret", "redisReplicas")), False),  # --reuse-values
        ("bridge", BRIDGE | REDIS, False),
        ("bridge", BRIDGE | {"standby": True}, True),
    ],
)
def test_a_single_pod_has_no_budget(part, values, has_standby):
    objects = rendered({"relay": {"enabled": False}, part: values})
    ((one, template),) = pods(objects)
    assert (one["spec"]["replicas"], "--standby" in template["spec"]["containers"][0]["args"]) == (1, has_standby)
    assert "PodDisruptionBudget" not in {one["kind"] for one in objects}


@pytest.mark.parametrize(
    ("values", "error"),
    [
        ({"gateway": GATEWAY | {"replicas": 2}}, "need gateway.redisSecret.name"),
        ({"gateway": GATEWAY | {"args": ["--standby"]}}, "need gateway.redisSecret.name"),
        ({"gateway": GATEWAY | {"redisReplicas": 1}}, "needs gateway.redisSecret.name"),
        ({"gateway": GATEWAY | REDIS | {"args": ["--redis=redis://other"]}}, "remove one of them"),
        ({"gateway": GATEWAY | REDIS | {"replicas": "two"}}, "gateway.replicas: expected a whole number"),
        ({"relay": {"redisReplicas": 1}}, "needs relay.redisSecret.name"),
        ({"relay": REDIS | {"redisReplicas": -1}}, "relay.redisReplicas: expected a whole number"),
        ({"bridge": BRIDGE | REDIS | {"redisReplicas": 1}}, "bridge.redisReplicas: remove it"),
        ({"bridge": BRIDGE | {"replicas": 2, "settings": "[bridge.s3]\n# [bridge.nats]"}}, "a server for their lease"),
        ({"userId": 0}, "userId: expected"),
        ({"gateway": GATEWAY | {"maxMemory": "half"}}, "gateway.maxMemory: expected"),
        ({"valkey": {"podSpec": {"volumes": []}}}, "remove valkey.podSpec.volumes"),
        ({"relay": NETWORK | JOINING}, "set either relay.network"),
        ({"relay": NETWORK | {"network": "Acme Ltd"}}, "relay.network: expected a name"),
        ({"relay": {"network": "acme"}}, "relay.domain: give HOST:PORT"),
        ({"relay": {"ownTls": "own"}}, "expected true or false"),
        ({"relay": INGRESS | {"ownTls": True}}, "relay.ownTls excludes"),
        ({"relay": NETWORK | {"ownTls": True, "args": ["--tls-cert=/etc/cert"]}}, "relay.ownTls excludes"),
        ({"relay": INGRESS | NETWORK}, "relay.ingress needs relay.domain"),
        ({"relay": {"service": {"nodePort": 30443}}}, "needs relay.service.type"),
        ({"relay": NETWORK, "gateway": GATEWAY}, "set gateway.invitationSecret.name"),
        ({"relay": JOINING | INGRESS, "bridge": BRIDGE}, "set bridge.invitationSecret.name"),
        ({"gateway": INVITED | {"relay": "wss://other"}}, "remove gateway.relay"),
        ({"gateway": INVITED | REDIS}, "standbys share one identity"),
        ({"gateway": INVITED, "bridge": INVITED | {"settings": SUBJECTS}}, "/data/site/me.mnemonic"),
        ({"gateway": INVITED, "bridge": BRIDGE}, "the gateway's invitation"),
    ],
)
def test_values_that_do_not_go_together_are_rejected(values, error):
    with pytest.raises(helm.HelmError, match=error):
        rendered(values)


@pytest.mark.parametrize(
    ("relay", "has_tls"),
    [
        ({}, False),
        (NETWORK | {"ownTls": True}, True),
        (NETWORK | INGRESS | REDIS, False),
        (NETWORK | {"ownTls": False}, False),
    ],
)
def test_subcommands_find_the_relay_without_flags(relay, has_tls, tmp_path, monkeypatch):
    objects = rendered({"relay": relay})
    (settings,) = (one["data"]["relay.toml"] for one in objects if one["kind"] == "ConfigMap")
    (container,) = next(pods(objects))[1]["spec"]["containers"]
    url = "redis://store:6379"
    variables = {one["name"]: one["value"] for one in container["env"] if "value" in one}
    assert str(Path(variables["RMB_RELAY_CONFIG"]).parent) in [one["mountPath"] for one in container["volumeMounts"]]
    (tmp_path / "relay.toml").write_text(settings)
    monkeypatch.setenv("RMB_RELAY_CONFIG", str(tmp_path / "relay.toml"))
    monkeypatch.setenv("RMB_RELAY_REDIS", variables["RMB_RELAY_REDIS"].replace("$(STORE_URL)", url))
    config = parse_arguments(container["args"])
    add_locator_flags(parser := argparse.ArgumentParser())
    found = find_relay(parser, flags := parser.parse_args([]))
    assert (flags.redis, config.limits.tls_own) == (config.redis_url, has_tls)
    assert location_of(found, found.listen_port, found.operating.admin_port) == location_of(config, 8080, 9090)


def test_a_further_relay_has_no_name_that_another_release_can_have():
    assert pod_of("relay", {"relay": JOINING})["spec"]["containers"][0]["args"].count("--domain") == 1


def test_a_site_that_joins_keeps_its_identity_in_the_volume():
    (container,) = pod_of("gateway", {"gateway": INVITED})["spec"]["containers"]
    assert {"name": "RMB_CONFIG", "value": "/data/site"} in container["env"]
    assert {"name": "data", "mountPath": "/data"} in container["volumeMounts"]
    assert "--relay" not in container["args"]


@pytest.mark.release
def test_a_bridge_gets_its_site_from_the_secrets_while_the_relay_is_down(tmp_path):
    objects = rendered({"relay": {"enabled": False}, "bridge": INVITED | BRIDGE})
    (secret,) = (one for one in objects if one["kind"] == "Secret")
    pod = next(pods(objects))[1]["spec"]
    (preparing,) = pod["initContainers"]
    for mount in preparing["volumeMounts"]:
        (tmp_path / Path(mount["mountPath"]).name).mkdir()
    invitation = Invitation("ws://127.0.0.1:1", bytes(32), (), "t" * 22, network_key=bytes(32))
    (tmp_path / "rmb-secrets/invitation").write_text(invitation.text())
    (tmp_path / "rmb-secrets/mnemonic").write_text(mnemonic_of(bytes(16)))
    (tmp_path / "rmb-settings/bridge.toml").write_text(secret["stringData"]["bridge.toml"])
    words = [word.replace("/run", str(tmp_path)) for word in preparing["command"]]
    subprocess.run(words, check=True, env=os.environ | {"PATH": f"{Path(sys.executable).parent}:{os.defpath}"})
    file = Path(pod["containers"][0]["args"][1].replace("/run", str(tmp_path)))
    check_bridge(file)
    site = load_site(file)
    assert (site.relay, site.data) == ((invitation.relay,), Path("/data/store"))
    assert site.mnemonic_file.read_text().strip() == mnemonic_of(bytes(16))


@pytest.mark.slow
def test_the_operator_may_provide_the_service_of_the_store() -> None:
    ((_, template),) = pods(rendered({"valkey": {"enabled": False}}))
    assert "redis://demo-rmb-valkey:6379" in template["spec"]["containers"][0]["args"]


@pytest.mark.slow
def test_unquoted_numbers_and_booleans_arrive_as_written():
    """Helm reads a number in a file as a float, and prints one of seven digits with an exponent."""
    part = {"args": ["--some-bytes", 134217728, 0.5], "podAnnotations": {"prometheus.io/scrape": False, "n": 1234567}}
    annotated = {"enabled": True, "annotations": {"n": 1234567}}
    objects = rendered(
        {
            "image": {"tag": 20250101},
            "valkey": {"maxMemory": 1073741824},
            "relay": part | {"network": "acme", "service": annotated, "ingress": annotated},
            "gateway": GATEWAY | part,
            "bridge": BRIDGE | part,
        }
    )
    templates = {one["metadata"]["name"]: template for one, template in pods(objects)}
    assert "1073741824" in templates.pop("demo-rmb-valkey")["spec"]["containers"][0]["args"]
    for template in templates.values():
        container = template["spec"]["containers"][0]
        assert (container["image"], container["args"][-2:]) == ("rmb-peer:20250101", ["134217728", "0.5"])
        expected = {"prometheus.io/scrape": "false", "prometheus.io/port": "9090", "n": "1234567"}
        assert template["metadata"]["annotations"].items() >= expected.items()
    others = [one["metadata"]["annotations"]["n"] for one in objects if "annotations" in one["metadata"]]
    assert others == ["1234567"] * 2


@pytest.mark.slow
def test_a_memory_size_with_which_valkey_would_not_start_is_rejected():
    assert rendered({"valkey": {"maxMemory": "512MB"}})
    for size in ("1Gi", "1.5gb"):
        with pytest.raises(Exception, match=r"valkey\.maxMemory: expected"):
            rendered({"valkey": {"maxMemory": size}})


@pytest.mark.slow
@pytest.mark.parametrize(
    ("values", "longest"),
    [({}, 41), ({"relay": REDIS, "gateway": GATEWAY}, 40), ({"relay": REDIS, "bridge": BRIDGE}, 41)],
)
def test_a_release_name_with_which_a_stateful_set_would_get_no_pods_is_rejected(values, longest):
    objects = rendered(values, "a" * longest)
    assert [len(one["metadata"]["name"]) for one in objects if one["kind"] == "StatefulSet"] == [52]
    with pytest.raises(Exception, match="use a release name of at most 40 characters"):
        rendered(values, "a" * (longest + 1))


@pytest.mark.slow
def test_deployments_take_the_longest_release_name():
    assert rendered({"relay": REDIS, "gateway": GATEWAY | REDIS}, "a" * 53)


@pytest.mark.slow
@pytest.mark.parametrize("values", [{}, *({"relay": {"enabled": False}, p: BRIDGE} for p in ("gateway", "bridge"))])
def test_a_release_name_with_a_dot_is_rejected(values):
    with pytest.raises(helm.HelmError, match="use a release name that starts with a letter and has no dot"):
        rendered(values, "shop.eu")


@pytest.mark.slow
@pytest.mark.parametrize("release", ["no", "null", "123"])
def test_a_release_name_stays_text(release):
    """Helm renders for Kubernetes 1.36 or later here, where the name of a Service may start with a digit."""
    assert {one["metadata"]["labels"]["app.kubernetes.io/instance"] for one in rendered({}, release)} == {release}


@pytest.mark.slow
@pytest.mark.parametrize(
    "tail",
    [b"", bytes(200_000), b"*3\r\n$3\r\nSET\r\n$1\r\nb\r\n$9\r\nx\ny" + bytes(9), b"*1\r\n$5\r\nMULTI\r\n" + bytes(1)],
    ids=["whole", "zeros", "in a value", "in a transaction"],
)
async def test_valkey_starts_after_a_power_cut_with_every_complete_command(tmp_path, tail):
    words, env = valkey_command({}, tmp_path)
    env["REDISCLI_AUTH"] = password = "generated"

    async def push():
        process = await asyncio.create_subprocess_exec(*words, env=env, stdout=subprocess.PIPE)
        async with background(process), Redis(unix_socket_path=str(tmp_path / "socket"), password=password) as redis:
            await asyncio.wait_for(process.stdout.readuntil(b"Ready to accept"), 60)
            await redis.rpush("a", b"\n\0\0")
            return await redis.lrange("a", 0, -1), await redis.keys()

    await push()
    (file,) = tmp_path.glob("appendonlydir/*.incr.aof")
    file.write_bytes(file.read_bytes() + tail)
    for count in (2, 3):
        assert await push() == ([b"\n\0\0"] * count, [b"a"])


@pytest.mark.slow
def test_a_paused_gateway_has_its_volume_and_invitation_and_runs_nothing():
    values = INVITED | {"containers": [{"name": "calc", "image": "calc"}]}
    running = pod_of("gateway", {"gateway": values})["spec"]["containers"][0]
    (paused,) = pod_of("gateway", {"gateway": values | {"paused": True}})["spec"]["containers"]
    assert "rmb-peer" not in paused.pop("command")
    assert paused == {key: running[key] for key in running if key not in ("command", "args") and "Probe" not in key}


@pytest.mark.parametrize(
    ("values", "text"),
    [
        ({"gatway": {"enabled": True}}, "gatway is not a value"),
        ({"relay": {"networkName": "acme"}}, "relay.networkName is not a value"),
        ({"relay": {"service": {"typ": "NodePort"}}}, "relay.service.typ is not a value"),
        ({"gateway": {"redisSecret": {"Name": "a"}}}, "gateway.redisSecret.Name is not a value"),
        ({"image": {"tag": 1.10}}, "put it in quotes"),
        ({"image": {"tag": 1.0}}, "put it in quotes"),
        ({"relay": {"ingress": {"enabled": "false"}}}, "relay.ingress.enabled is text"),
        ({"gateway": GATEWAY | {"paused": "no"}}, "gateway.paused is text"),
        ({"relay": NETWORK | STRICT["relay"]}, "admits sites without an invitation"),
        (yaml.safe_load("gateway: {enabled:true}"), "gateway.enabled:true is not a value"),
        ({"relay": NETWORK | {"trustedProxies": ["10.0.0.0/8"]}}, "set relay.ownTls to true"),
    ],
)
def test_a_mistake_is_a_warning_and_with_strict_an_error(values, text):
    assert any(text in line for line in warnings(values))
    with pytest.raises(helm.HelmError, match=text):
        rendered(STRICT | values)


@pytest.mark.slow
@pytest.mark.parametrize("part", ["relay", "valkey", "gateway", "bridge"])
def test_a_secret_given_as_text_is_named(part):
    values = VALUES["placed"]
    keys = yaml.safe_load((CHART / "values.yaml").read_text())[part]
    for key in (key for key in keys if key.endswith("Secret")):
        with pytest.raises(helm.HelmError, match=f"set {part}.{key}.name") as error:
            rendered(values | {part: values[part] | {key: "hunter2"}})
        assert "hunter2" not in str(error.value)


@pytest.mark.slow
def test_flags_and_strict_given_as_text_are_named():
    with pytest.raises(helm.HelmError, match=r"relay\.args: expected a list"):
        rendered({"relay": {"args": "--admission=open"}})
    with pytest.raises(helm.HelmError, match="strict is text"):
        rendered({"strict": "false"})


@pytest.mark.slow
def test_an_unlimited_redis_gets_a_warning():
    (gateway,) = warnings(STRICT | {"gateway": GATEWAY})
    assert "gateway.maxMemory" in gateway
    assert warnings(VALUES["placed"] | {"global": {"of": "a parent chart"}}) == []


@pytest.mark.parametrize(("given", "user"), [(None, 10001), (1000660000, 1000660000), ("auto", None)])
def test_each_pod_can_be_placed_labelled_and_given_another_user(given, user):
    for one, template in pods(rendered(VALUES["placed"] | {"userId": given})):
        pod, security = template["spec"], template["spec"]["securityContext"]
        assert (template["metadata"]["labels"]["team"], pod["nodeSelector"]) == ("7", {"disk": "ssd"})
        assert (security.get("fsGroup"), security["supplementalGroups"]) == (user, [1000660000])
        assert one["kind"] == "Deployment" or one["spec"].items() >= PARALLEL.items()
        for container in (*pod.get("initContainers", ()), *pod["containers"]):
            own = container["securityContext"]
            assert (own.get("runAsUser"), own.get("runAsGroup"), own["runAsNonRoot"]) == (user, user, False)


def test_the_cluster_domain_and_the_memory_limit_reach_the_programs():
    values = VALUES["placed"] | {"clusterDomain": "acme.internal"}
    relay, gateway = (pod_of(part, values)["spec"]["containers"][0]["args"] for part in ("relay", "gateway"))
    assert "demo-rmb-relay.default.svc.acme.internal:8080" in relay
    assert ("--redis-bytes-max", "256Mi") in pairwise(gateway)


@pytest.mark.slow
def test_rendering_needs_no_cluster_and_is_repeatable():
    """Argo CD renders without a cluster, again and again."""
    assert rendered(VALUES["placed"]) == rendered(VALUES["placed"])


def test_a_relay_needs_a_network_or_an_admission():
    for relay in ({"network": ""}, {"args": ["--registry", "hosted"]}):
        with pytest.raises(helm.HelmError, match=r"set relay\.network"):
            rendered({"relay": relay})
    assert rendered({"relay": {"args": ["--substrate", "wss://tfchain.grid.tf"]}})


def test_valkey_gets_a_password_that_cannot_change_unless_it_has_one():
    def secrets(store):
        return [one for one in rendered({"valkey": store}) if one["kind"] == "Secret"]

    (secret,) = secrets({})
    assert secret["immutable"] and [secret] != secrets({})
    for part in ("valkey", "relay"):
        (variable,) = (one for one in pod_of(part, {})["spec"]["containers"][0]["env"] if "AUTH" in one["name"])
        assert variable["valueFrom"]["secretKeyRef"] == {"name": secret["metadata"]["name"], "key": "password"}
    assert secrets(PASSWORD) == secrets({"args": ["--requirepass", "mine"]}) == []


def test_containers_beside_the_gateway_share_its_files_and_nothing_else():
    gateway, own = pod_of("gateway", VALUES["a service beside its gateway"])["spec"]["containers"]
    (mount,) = own["volumeMounts"]
    assert mount in gateway["volumeMounts"] and mount["subPath"] == "files"
    assert ("--files", mount["mountPath"]) in pairwise(gateway["args"])


def test_containers_beside_the_gateway_reach_its_redis():
    args = pod_of("gateway", {"gateway": GATEWAY})["spec"]["containers"][0]["args"]
    assert ("--redis", "embedded:6379") in pairwise(args)


@pytest.mark.ci_rows("earlier0")
@pytest.mark.slow
@pytest.mark.parametrize("earlier", [[], ["off"], ["own"], ["own", "off"]])
async def test_a_relay_keeps_the_tls_mode_of_its_sites_and_status_finds_it(earlier, tmp_path):
    objects, port = rendered({"relay": NETWORK}), server_port()
    flags = [word for word in next(pods(objects))[1]["spec"]["containers"][0]["args"] if word.startswith("--tls")]
    (settings,) = (one["data"]["relay.toml"] for one in objects if one["kind"] == "ConfigMap")
    settings = settings.replace(":8080", f"127.0.0.1:{port}").replace("/run/rmb-relay/data", str(tmp_path))
    async with valkey(tmp_path) as (server, redis):
        (file := tmp_path / "relay.toml").write_text(re.sub(r"admin-listen.*", f'redis = "{server.url}"', settings))
        for mode in earlier:
            async with relay_on(redis, server.url, tmp_path, "--admission=ticket", "--tls", mode, port=port) as relay:
                await relay.invite()
        async with relay_on(redis, server.url, tmp_path, "--network=acme", *flags, port=port) as relay:
            assert relay.url.startswith("ws:" if "off" in earlier else "wss:")
            assert await asyncio.to_thread(status.main, [f"--config={file}", "--interval-s=0"]) == 0


@pytest.mark.release
async def test_valkey_requires_the_password_that_the_relay_gets(tmp_path, monkeypatch):
    relay, store = (pod_of(part, STRICT)["spec"] for part in ("relay", "valkey"))
    (secret,) = store["containers"][0]["env"]
    url = {"name": "RMB_RELAY_REDIS", "value": f"redis://:$({secret['name']})@demo-rmb-valkey:6379"}
    assert (relay["initContainers"][0]["env"], relay["containers"][0]["env"][1:]) == ([secret], [secret, url])
    assert "--redis" not in relay["containers"][0]["args"]
    words, env = valkey_command(PASSWORD | {"args": ["--appendfsync", "always", "--set-proc-title", False]}, tmp_path)

    def start(password):
        return asyncio.create_subprocess_exec(*words, env=env | {secret["name"]: password}, stdout=subprocess.PIPE)

    for unusable in ("", "a%41"):
        async with background(process := await start(unusable)):
            assert await asyncio.wait_for(process.wait(), 60) == 2
    password = f"Pass-1/+= \"'\\$a`@#?é{'0' * 48}\n"
    monkeypatch.setenv(url["name"], url["value"].replace(f"$({secret['name']})", password))
    login = parse_url(normal_url(parse_arguments(relay["containers"][0]["args"]).redis_url))
    assert (login["host"], login["password"]) == ("demo-rmb-valkey", password)
    process, socket = await start(password), str(tmp_path / "socket")
    async with background(process), Redis(unix_socket_path=socket, password=password) as redis:
        await asyncio.wait_for(process.stdout.readuntil(b"Ready to accept"), 60)
        assert await redis.config_get("appendfsync") == {"appendfsync": "always"}
        assert b"Pass-1" not in await asyncio.to_thread(Path(f"/proc/{process.pid}/cmdline").read_bytes)
        async with Redis(unix_socket_path=socket, retry=None) as anonymous:
            with pytest.raises(AuthenticationError):
                await anonymous.ping()
