"""The network in the guest: a relay, two sites with a bridge and a NATS server each, and a px member."""

from tests.deployment.guest import Shell
from tests.deployment.host import Failure

ROOT = "/srv/acme"
WORKLOAD = f"python3 -sSE /opt/src/tests/deployment/scenarios/power_cut/workload.py {ROOT}"
STORES = "relay lisbon/store ghent/store"
SERVICES = "rmb-relay rmb-px lisbon ghent lisbon-bridge ghent-bridge lisbon-nats ghent-nats"

RELAY = f"""\
network = "acme"
domain = "127.0.0.1:18443"
listen = "127.0.0.1:18443"
data = "{ROOT}/relay"
redis-fsync = "always"
"""

SITE = """\
redis-fsync = "always"
[bridge.nats]
server = "nats://127.0.0.1:{port}"
{subjects}
subject = "plant.>"
stream = "PLANT"
"""

SITES = {
    "lisbon": (14222, '[[bridge.publish.subjects]]\nreaders = ["ghent"]'),
    "ghent": (14223, '[[bridge.subscribe.subjects]]\ntwin = "lisbon"'),
}

NATS = """\
listen: "127.0.0.1:{port}"
jetstream {{
  store_dir: "{root}/{site}-nats"
  sync_interval: always
}}
"""

NATS_UNIT = """\
[Service]
User=admin
ExecStart=/usr/sbin/nats-server -c {root}/{site}-nats.conf
[Install]
WantedBy=multi-user.target
"""

_MULTI = r"*1\r\n$5\r\nMULTI\r\n"
_PUSH = r"*3\r\n$5\r\nRPUSH\r\n$12\r\nkept:durable\r\n$2\r\n"
TAILS = {
    "zero bytes inside a transaction": rf"{_MULTI}{_PUSH}-1\r\n{_PUSH}" + r"\0" * 5000,
    "half a command": _PUSH + "-",
    "a transaction without its end": rf"{_MULTI}{_PUSH}-1\r\n",
    "zero bytes": r"\0" * 5000,
}
"""What an unfinished write can leave in an append-only file, for printf. The checker rejects the number -1."""

# The cut may have torn a file already: at a page boundary, or with zero bytes. More would be damage in its middle.
TEAR = f"""\
cd {ROOT}
for store in {STORES}; do
    file=$(ls -v $store/appendonlydir/*.incr.aof | tail -1)
    if [ "$(tail -c2 $file | od -An -tx1)" != " 0d 0a" ]; then echo torn-by-cut
    elif [ -s tail ] && (( $(stat -c %s $file) % 4096 )); then cat tail >> $file; echo torn; fi
done > /run/found
find . -type s -printf 'socket\\n' >> /run/found
"""

TEAR_UNIT = f"""\
[Unit]
Before=rmb-relay.service rmb-px.service lisbon.service ghent.service
[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=/bin/bash -e {ROOT}/tear.sh
[Install]
WantedBy=multi-user.target
"""


def join(guest: Shell) -> None:
    """Start the relay as a service, and create the files of px and of the sites. Only the product syncs them."""
    guest.run(f"install -d -o admin -g admin {ROOT}")
    guest.write(f"{ROOT}/relay.toml", RELAY, user="admin")
    invite = "rmb-relay invite --config relay.toml --once --for $site"
    guest.run(
        f"""cd {ROOT}; sync
        sudo rmb-peer service install relay --config {ROOT}/relay.toml
        rmb-peer px certs new cluster alpha=127.0.0.1:17401
        for site in {" ".join(SITES)}; do {invite} | rmb-peer join - --folder $site; done""",
        user="admin",
    )


def install(guest: Shell) -> None:
    """Make services of everything else."""
    wait_for(guest, "rmb-relay")
    for site, (port, subjects) in SITES.items():
        guest.run(f"cat >> {ROOT}/{site}/gateway.toml", stdin=SITE.format(port=port, subjects=subjects))
        guest.write(f"{ROOT}/{site}-nats.conf", NATS.format(port=port, root=ROOT, site=site), user="admin")
        guest.write(f"/etc/systemd/system/{site}-nats.service", NATS_UNIT.format(root=ROOT, site=site))
    guest.write(f"{ROOT}/tear.sh", TEAR)
    guest.write("/etc/systemd/system/tear.service", TEAR_UNIT)
    guest.run("systemctl enable --now lisbon-nats ghent-nats; systemctl enable tear")
    guest.until(f"{WORKLOAD} streams")
    guest.run(
        f"""cd {ROOT}; sync
        sudo rmb-peer service install px cluster/alpha.json
        for site in {" ".join(SITES)}; do
            sudo rmb-peer service install --name $site --config {ROOT}/$site/gateway.toml
            sudo rmb-peer service install bridge --name $site-bridge --config {ROOT}/$site/gateway.toml
        done""",
        user="admin",
    )


def wait_for(guest: Shell, services: str = SERVICES) -> None:
    """Wait until the services have started by themselves."""
    guest.run(f"for name in {services}; do until systemctl is-active -q $name; do sleep 3; done; done")


def check_started(guest: Shell, *, strict: bool) -> list[str]:
    """Check the settings in force. Return a word for each torn file, stale socket and restart of this boot."""
    wait_for(guest)
    guest.until(f"{WORKLOAD} ready")
    ask = f"for store in {STORES}; do valkey-cli -s {ROOT}/$store/valkey.sock config get appendfsync | tail -1; done"
    if set(policies := guest.run(ask).split()) != {"always" if strict else "everysec"}:
        raise Failure(f"appendfsync of {STORES} is {policies}")
    restarts = sum(map(int, guest.run(f"systemctl show -P NRestarts {SERVICES}").split()))
    return guest.run("cat /run/found || true").split() + ["restart"] * restarts


def prepare_next_boot(guest: Shell, *, strict: bool, tail: str) -> None:
    """Have `tail` added to each append-only file before the services start."""
    guest.run(f"cd {ROOT}; printf '{tail}' > tail; sync tail .")
    if not strict:
        files = "relay.toml */gateway.toml *-nats.conf"
        guest.run(f"cd {ROOT}; sed -i '/redis-fsync\\|sync_interval/d' {files}; sync {files} . {' '.join(SITES)}")
