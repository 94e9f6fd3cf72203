"""The Dockerfile, docker-compose.yml and examples/compose with a real Docker, run by a user of the group `docker`."""

import json
import os
import re
import shlex
from functools import partial

import yaml

from rmb_peer.protocol.secret import mnemonic_of
from tests.deployment import containers, image
from tests.deployment.guest import Shell
from tests.deployment.host import REPOSITORY, host
from tests.deployment.lab import Lab

EARLIER = "963c9577"
PROFILES = "--profile bridge --profile monitoring"
PUBLIC = "203.0.113.7"
"""An address of the guest, at which the site of the examples reaches the relay."""

RELAY, SITE = "examples/compose/relay", "examples/compose/site"

# The other end of the profile `bridge`, as peer-b's owner would run it. Grafana is not available.
OVERRIDE = """
services:
  grafana: {profiles: !override [unavailable]}
  nats-b:
    extends: {file: docker-compose.yml, service: nats}
    ports: !override ["127.0.0.1:4223:4222"]
    volumes: !reset []
  bridge-b:
    image: rmb-peer
    profiles: [bridge]
    command: [rmb-peer, bridge, --config, /etc/rmb/bridge.toml]
    volumes: ["peer-b:/site:ro"]
    configs: [{source: subscriber, target: /etc/rmb/bridge.toml}]
    depends_on: {peer-b: {condition: service_healthy}}
configs:
  subscriber:
    content: |
      mnemonic-file = "/site/me.mnemonic"
      relay = "ws://relay:8080"
      redis = "redis://valkey:6379/2"
      bridge.nats.server = "nats://nats-b:4222"
      bridge.subscribe.subjects = [{twin = "peer-a", subject = "demo.>", stream = "DEMO"}]
"""

EMPTY_WHILE_HEALTHY = {
    *("Refused and dropped", "Waiting for other relays", "Oldest of them", "Failures of other relays"),
    *("Problems of scraped programs", "Waiting durable messages", "Oldest durable message"),
}
NEED_A_TOKEN = {"Sites", "Problems of sites"}
NEED_A_TUNNEL = {"Ends of connections", "Traffic of tunnels"}
"""Panels without data here. `tests/test_grafana.py` checks that each of them can have data."""

# nats PORT SUBJECT PAYLOAD prints the payload of the response.
NATS = r"""nats() {
    exec 3<>/dev/tcp/127.0.0.1/$1
    printf 'CONNECT {"verbose":false}\r\nSUB inbox 1\r\nPUB %s inbox %d\r\n%s\r\n' "$2" ${#3} "$3" >&3
    timeout 60 sed -n '/^MSG/{n;p;q}' <&3
}
"""


def run(lab: Lab) -> None:
    lab.step("prepare the base images")
    prepare(lab)
    lab.step("boot, and start Docker")
    guest = lab.boot(own_clock=True)
    start_docker(guest)
    for step in (examples, application, recovery, first_start, down_and_up, bridge, monitoring, upgrade):
        lab.step(step.__doc__)
        step(guest)
    lab.note(guest.run("echo $(docker --version), $(docker compose version)").strip())
    lab.note(containers.STAND_INS)
    lab.note("the Dockerfile's step that installs the requirements ran in a chroot; in Docker it found them installed")
    lab.note("Grafana did not run: neither Debian nor conda-forge has it. Prometheus answered the dashboard's queries")
    lab.note(f"the Compose file of {EARLIER} ran with today's image")


def prepare(lab: Lab) -> None:
    image.copy_source(lab.opt / "src")
    earlier = host("git", "show", f"{EARLIER}:docker-compose.yml", cwd=REPOSITORY)
    # It runs with today's image, in which a relay without data must be told whom it admits.
    (lab.opt / "src/earlier.yml").write_text(earlier.replace("[rmb-relay, ", "[rmb-relay, --admission, open, "))
    (lab.opt / "src/override.yml").write_text(OVERRIDE)
    services = yaml.safe_load((REPOSITORY / "docker-compose.yml").read_text())["services"]
    servers = (getattr(containers, name)(services[name]["image"]) for name in ("valkey", "nats", "prometheus"))
    containers.docker_store(lab.opt / "docker", containers.python(), *servers)
    lab.chroot("chown -R admin /opt/src")


def start_docker(guest: Shell) -> None:
    guest.write("/etc/docker/daemon.json", json.dumps({"data-root": "/opt/docker", "storage-driver": "overlay2"}))
    guest.run(f"usermod -aG docker admin; ip address add {PUBLIC}/32 dev lo; systemctl start docker")


def compose(guest: Shell, words: str, *, folder: str = ".", variables: str = "") -> str:
    return guest.run(f"cd /opt/src/{folder}; {variables} docker compose {words}", user="admin", timeout=3600)


def examples(guest: Shell) -> None:
    """the production examples: a relay, and a site that is killed while it joins"""
    relay, site = (partial(compose, guest, folder=folder) for folder in (RELAY, SITE))
    guest.write(f"/opt/src/{RELAY}/.env", f"RMB_NETWORK=acme\nRMB_HOST={PUBLIC}\n", user="admin")
    relay("up --build --wait")
    invitation = relay("exec relay rmb-relay invite --for porto --once").strip()
    guest.write(f"/opt/src/{SITE}/.env", f"RMB_INVITATION={invitation}\n", user="admin")
    site("up --build --detach gateway")
    guest.until("test -s /opt/docker/volumes/rmb-site_data/_data/rmb-gateway/me.mnemonic", pause=0.2)
    guest.run("docker kill rmb-site-gateway-1")
    site("up --build --wait")
    assert _call(guest, "echo") == "hello"
    assert len(re.findall(r"(?m)^.*\bporto\b", relay("exec relay rmb-relay sites"))) == 1


def application(guest: Shell) -> None:
    """a service from another image responds as another user, without capabilities or the site's volume"""
    site = partial(compose, guest, folder=SITE)
    commands = re.search(r"(?ms)^#   url=.*?--wait$", (REPOSITORY / SITE / "compose.yaml").read_text())[0]
    guest.run(f"cd /opt/src/{SITE}\n" + re.sub(r"(?m)^#", "", commands), user="admin", timeout=3600)
    assert _call(guest, "upper") == "HELLO"
    status = site("exec app cat /proc/1/status")
    assert re.search(r"(?ms)^Uid:\s+1000\s.*^CapBnd:\s+0+$", status), status
    (container,) = json.loads(guest.run("docker inspect rmb-site-app-1"))
    assert all(mount["Type"] == "tmpfs" for mount in container["Mounts"]), container["Mounts"]
    site("exec app sh -c 'test ! -e /data && ! command -v rmb-peer'")
    site("down")
    site("up --wait")
    assert (_call(guest, "echo"), _call(guest, "upper")) == ("hello", "HELLO")


def recovery(guest: Shell) -> None:
    """the relay's keys are replaced with a recovery key on standard input, and the site follows"""
    relay, site = (partial(compose, guest, folder=folder) for folder in (RELAY, SITE))
    relay("exec -T relay sh -ec 'rmb-peer keys new --out /tmp/k >&2; cat /tmp/k; rm /tmp/k' > recovery.key")
    relay("exec -T relay sh -c 'cat | rmb-relay recovery-key /dev/stdin --existing' < recovery.key")
    relay("stop relay")
    replace = "rmb-relay replace-key --since 3d --recovery-key /dev/stdin --yes"
    relay(f"run --rm -T relay sh -c 'cat | {replace}' < recovery.key")
    relay("start relay")
    guest.until("docker exec rmb-relay-relay-1 probe 9090 /readyz", pause=10)
    guest.until("docker exec rmb-site-gateway-1 probe 9090 /readyz", pause=10)
    assert _call(guest, "upper") == "HELLO"
    for project in (site, relay):
        project("down --volumes --timeout 0")


def first_start(guest: Shell) -> None:
    """build, start without preparation, and ask"""
    compose(guest, "up --build --wait")
    assert compose(guest, "run --rm ask").strip() == '"hello"'


def down_and_up(guest: Shell) -> None:
    """messages survive down and up, which adds the profiles"""
    before = _twins(guest)
    sent = _leave_messages(guest, "peer-b")
    compose(guest, "down")
    compose(guest, f"-f docker-compose.yml -f override.yml {PROFILES} up --wait")
    _expect_responses(guest, sent)
    assert _twins(guest) == before


def bridge(guest: Shell) -> None:
    """a NATS message crosses the bridge"""
    stream = shlex.quote(json.dumps({"name": "DEMO", "subjects": ["demo.>"]}))
    for port in (4223, 4222):
        assert "error" not in json.loads(guest.run(f"{NATS} nats {port} '$JS.API.STREAM.CREATE.DEMO' {stream}"))
    assert json.loads(guest.run(f"{NATS} nats 4222 demo.greeting hello"))["seq"] == 1
    guest.until(f"""{NATS} nats 4223 '$JS.API.STREAM.MSG.GET.DEMO' '{{"seq":1}}' | grep $(printf hello | base64)""")


def monitoring(guest: Shell) -> None:
    """Prometheus scrapes every target, and answers the dashboard's queries"""
    address = guest.run("docker inspect -f '{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}' rmb-prometheus-1")

    def query(text: str) -> str:
        return f"curl -fsS {address.strip()}:9090/api/v1/query --data-urlencode {shlex.quote(f'query={text}')}"

    guest.until(query("count(sum_over_time(up[1h]) >= 2 and up == 1) == 3") + " | grep value", pause=5)
    board = json.loads((REPOSITORY / "deploy/grafana/rmb.json").read_text())
    empty = set()
    for panel in board["panels"]:
        for target in panel.get("targets", ()):
            text = target["expr"].replace("$instance", ".*").replace("$__rate_interval", "1h")
            if not json.loads(guest.run(query(text)))["data"]["result"]:
                empty.add(panel["title"])
    assert empty <= EMPTY_WHILE_HEALTHY | NEED_A_TOKEN | NEED_A_TUNNEL, empty


def upgrade(guest: Shell) -> None:
    """a volume of the earlier Compose file keeps its twins and messages"""
    compose(guest, f"-f docker-compose.yml -f override.yml {PROFILES} down --volumes --timeout 0")
    variables = " ".join(f"RMB_MNEMONIC_{site}='{mnemonic_of(os.urandom(16))}'" for site in "AB")
    compose(guest, "-f earlier.yml up --wait peer-b", variables=variables)
    assert _twins(guest) == [1, 2]
    sent = _leave_messages(guest, 2)
    compose(guest, "-f earlier.yml down", variables=variables)
    assert guest.attempt("cd /opt/src; docker compose up --wait", user="admin").code, "it ran without the variables"
    for site, twin in (("a", 1), ("b", 2)):
        guest.until(f"docker logs rmb-peer-{site}-1 2>&1 | grep 'data of twin {twin}, .* RMB_MNEMONIC'")
    compose(guest, "up --wait", variables=variables)
    _expect_responses(guest, sent)
    assert compose(guest, "run --rm ask").strip() == '"hello"'  # recreates peer-a without its variable
    assert _twins(guest) == [1, 2]
    compose(guest, "down --volumes --timeout 0")


def _call(guest: Shell, command: str) -> str:
    words = f"""exec gateway rmb-peer call porto {command} '"hello"' --timeout 600"""
    return json.loads(compose(guest, words, folder=SITE))


def _valkey(database: int, words: str) -> str:
    return f"docker exec rmb-valkey-1 valkey-cli -n {database} {words}"


def _twins(guest: Shell) -> list[int]:
    return [json.loads(guest.run(_valkey(database, "get rmb:own-record")))["id"] for database in (1, 2)]


def _leave_messages(guest: Shell, receiver: int | str) -> list[str]:
    """Stop the gateways, with a request waiting at the relay, a durable one, and one in the sender's list."""

    def send(text: str, **more: int) -> str:
        request = {"cmd": "echo", "dst": [receiver], "json": text, "ret": "answers", "exp": 1800, **more}
        guest.run(_valkey(1, f"lpush msgbus.system.local {shlex.quote(json.dumps(request))}"))
        return text

    guest.run("docker stop rmb-peer-b-1")
    sent = [send("at the relay")]
    guest.until("curl -fsS 127.0.0.1:8080/metrics | grep '^relay_stored_messages [1-9]'")
    sent.append(send("durable", keep=86400))
    guest.until(f"[ $({_valkey(1, 'llen msgbus.system.local')}) = 0 ]")
    guest.run("docker stop rmb-peer-a-1")
    return [*sent, send("in the list")]


def _expect_responses(guest: Shell, sent: list[str]) -> None:
    guest.until(f"[ $({_valkey(1, 'llen answers')}) -ge {len(sent)} ]")
    responses = [json.loads(line) for line in guest.run(_valkey(1, "lrange answers 0 -1")).splitlines()]
    assert sorted(str(response.get("json")) for response in responses) == sorted(sent), responses
