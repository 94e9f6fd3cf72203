"""What the text around an example takes for granted: files, servers, and messages that were sent earlier.

Each function runs before the examples that match its pattern, in the order of this file.
"""

import asyncio
import json
import re
import secrets
import shutil
import tomllib
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any

import nats
from redis.asyncio import Redis

from rmb_peer.bridges.s3 import trash_keys
from rmb_peer.embedded.nats import EmbeddedNats
from rmb_peer.embedded.seaweed import ACCESS_KEY
from rmb_peer.embedded.valkey_socket import url_in
from tests.manual.examples import examples_of
from tests.manual.placeholders import OTHER_HOST, RELAY
from tests.manual.world import HOME
from tests.support.remaphore import Nodes
from tests.support.s3 import s3_server, s3_store
from tests.support.waiting import until, until_slowly

GATEWAY = r"^rmb-peer( -|$)"
RELAY_START = r"^rmb-relay( -|$)"
BRIDGE = r"^rmb-peer bridge (-|run)"
BRIDGE_READY = "bridge runs"


@dataclass(frozen=True)
class Situation:
    pattern: str
    source: str
    once: bool
    prepare: Any

    def applies(self, example):
        return bool(re.search(self.source, example.source) and re.search(self.pattern, example.code))


SITUATIONS = []


def before(pattern, source="", once=False):
    """`source` is a pattern for the page or help text. With `once`, only its first example that matches counts."""

    def register(prepare):
        SITUATIONS.append(Situation(pattern, source, once, prepare))
        return prepare

    return register


async def valkey(reader, host, *flags):
    """A new, empty server on the default port."""
    await reader.stop(host)
    reader.remove(host)
    reader.write(f"{host}/valkey.conf", f"bind {host}\nbind-source-addr {host}\nprotected-mode no\nsave ''\n")
    await reader.start(host, f"valkey-server valkey.conf {' '.join(flags)}", "Ready to accept", reader.directory / host)


async def identity(reader, name):
    reader.remove(name)
    await reader.world.command("rmb-peer", "keys", "new", "--out", reader.directory / name)
    return (reader.directory / name).read_text().strip()


def mnemonic(reader):
    return (reader.world.site(HOME) / "me.mnemonic").read_text()


# --- files


@before(r"gateway\.toml", once=True)
async def the_configuration_is_here(reader, code):
    reader.write_config("gateway.toml", {})


@before(r"scans/|inbox/|reports/")
async def folders_of_files(reader, _):
    for name in ("scans/sent", "inbox", "reports"):
        (reader.directory / name).mkdir(parents=True, exist_ok=True)


@before(r'"file":"photo-17')
async def a_file_was_handed_over(reader, code):
    await reader.bring_up()
    async with Redis(decode_responses=True) as redis:
        reader.write(f"{await redis.get('rmb:files-out')}/photo-17.jpg", "a photo")


@before(r"relay\.toml")
async def a_relay_has_a_configuration(reader, code):
    text = f'domain = ["{RELAY}"]\ntls = "own"\nadmission = "ticket"\ndata = "{reader.world.relay_data}"\n'
    reader.write(reader.substitute(re.search(r"\S*relay\.toml", code)[0]), text)


@before(r"(root|saved)\.mnemonic", once=True)
async def the_mnemonic_was_copied(reader, code):
    for name in ("root.mnemonic", "saved.mnemonic"):
        reader.write(name, mnemonic(reader))


@before(r"word word|me\.key|--relay wss://b\.")
async def there_is_a_new_identity(reader, code):
    reader.values["mnemonic"] = await identity(reader, "me.key")
    reader.write("me.mnemonic", reader.values["mnemonic"])


@before(r"DirectClient\(")
async def the_values_come_from_the_site_directory(reader, code):
    site = reader.world.site(HOME)
    pin = re.search(r"sha256/[^\"]+", (site / "gateway.toml").read_text())[0]
    reader.values |= {"mnemonic": mnemonic(reader).strip(), "ticket": (site / "ticket").read_text().strip(), "pin": pin}


@before(r'profile = "minio"')
async def there_is_an_aws_profile(reader, code):
    reader.write("../home/.aws/credentials", "[minio]\naws_access_key_id = a\naws_secret_access_key = b\n")


@before(r"token-file", source="^rmb-peer proxy")
async def there_is_a_token(reader, code):
    reader.write("proxy.token", "5e" * 32)


@before(r"^rmb-peer tunnels")
async def the_settings_have_the_tables_of_the_guide(reader, code):
    reader.write_config("gateway.toml", tomllib.loads(next(iter(examples_of("docs/guides/tunnels.md"))).code))


@before(r"^rmb-peer bao ", once=True)
async def there_is_an_image_and_a_copy(reader, code):
    for name in ("../mnt/copy/disk.img", "disk.img"):
        image = reader.write(name, "".join(f"{number:15}\n" for number in range(2**17)))
    reader.values["hash"] = (await reader.world.command("rmb-peer", "bao", "hash", image)).split()[0]


@before(r"bao repair .*--(from|plan)")
async def the_image_is_damaged(reader, code):
    with (reader.directory / "disk.img").open("r+b") as image:
        image.seek(770 * 1024)
        image.write(b"damage")


@before(r"bao slice .*--chunks")
async def the_image_is_intact(reader, code):
    shutil.copy(reader.world.root / "mnt/copy/disk.img", reader.directory)


@before(r"^rmb-peer repair ")
async def the_store_is_damaged(reader, code):
    reader.write("rmb-data/appendonlydir/appendonly.aof.manifest", "file appendonly.aof.1.incr.aof seq 1 type i\n")
    reader.write("rmb-data/appendonlydir/appendonly.aof.1.incr.aof", "damage")


@before(r"from calc import")
async def the_service_is_a_module(reader, code):
    reader.write("calc.py", next(one.code for one in examples_of(reader.source) if "service.run()" in one.code))


@before(r"registry file:twins\.toml")
async def there_is_a_registry_file(reader, code):
    await reader.bring_up()
    account = await lisbons_account(reader, code)
    reader.write("twins.toml", f'[[twins]]\nid = 7\naccount = "{account}"\nrelays = ["{RELAY}"]\n')


@before(r"twin show --account")
async def lisbons_account(reader, code):
    shown = await reader.world.command("rmb-peer", "keys", "show", "--config", reader.world.site("lisbon"))
    reader.values["account"] = re.search(r"\b5\w{47}\b", shown)[0]
    return reader.values["account"]


# --- relays and sites


@before(r"keys (rotate|revoke|root)|^rmb-relay (invite|twins (add|suspend|delete))|twin accept")
async def the_change_is_undone_afterwards(reader, code):
    reader.has_changed_world = True


@before(r"rmb-peer (dev|join|restore)|" + GATEWAY)
async def the_home_site_is_stopped(reader, code):
    await reader.leave_site()
    await reader.stop("gateway", "dev")


@before(r"^rmb-relay ", source="recover-a-network")
@before(r"^rmb-relay (?!federation)", source="^rmb-relay|run-a-relay|manage-sites|without-a-network|relay-settings")
@before(r"^(rmb-peer (bao|px|dev|completion)|remaphore|rhio|echo 'source)", source="^(?!.*ordered-lists)")
async def no_site_is_needed(reader, code):
    reader.uses_site = False
    reader.uses_relay = reader.uses_relay and code.startswith("rmb-relay")


@before(r"^rmb-relay (?!.*--join)(-|$)|^rmb-relay$")
async def the_relay_has_a_new_machine(reader, code):
    reader.uses_relay = False
    if "b.example.org" not in code:
        await reader.stop("relay")
    reader.remove("rmb-relay-data", "../var/lib/rmb-relay")
    if re.search("--tls own|--network", code):  # it takes the place of the world's relay
        reader.has_changed_world, reader.world.is_named = True, "--network" in code
        await reader.world.stop_all()
        shutil.rmtree(reader.world.root / "sites")
        reader.world.relay_data.parent.mkdir(parents=True)
        reader.world.relay_data.mkdir(mode=0o700)
        (reader.directory / "rmb-relay-data").symlink_to(reader.world.relay_data)


@before(r"^rmb-relay (history|recovery-key|replace-key)")
@before(r"^rmb-relay (sites|group|rename|remove|relays|promote|partner|--join|invite .*--(group|relay|address|names))")
async def the_relay_is_in_a_network(reader, code):
    if not reader.world.is_named:
        await reader.stop("relay")
        await reader.world.stop("relay")
        reader.has_changed_world = reader.world.is_named = reader.uses_relay = True
        await reader.world.relay()
        reader.remove("rmb-relay-data")
        (reader.directory / "rmb-relay-data").symlink_to(reader.world.relay_data)
        await at_the_primary(reader, "group", "add", "shops", "braga")


async def at_the_primary(reader, *words):
    return await reader.world.command("rmb-relay", *words, "--data", reader.world.relay_data)


@before(r"@shops", source="access-control", once=True)
async def the_site_is_in_a_network(reader, code):
    await reader.world.stop(HOME)
    await the_relay_is_in_a_network(reader, code)
    address = await at_the_primary(reader, "invite", "--address")
    await reader.world.command("rmb-peer", "join", address.strip(), "--folder", reader.world.site(HOME))


@before(r"^rmb-relay sites", source="manage-sites", once=True)
async def the_sites_have_joined(reader, code):
    await reader.world.join("porto", 6412, (reader.directory / "porto.txt").read_text().strip())
    await reader.world.join("lisbon", 6407)
    await reader.world.join(HOME, 6379)


@before(r"replace-key", source="^rmb-relay", once=True)
async def there_is_a_recovery_key(reader, code):
    await reader.run("rmb-relay recovery-key recovery.key")


@before(r"replace-key .*--recovery-key")
async def the_relay_is_stopped(reader, code):
    reader.uses_relay = False
    await reader.world.stop("relay")


@before(r"^rmb-relay sites", source="recover-a-network")
async def the_relay_runs_again(reader, code):
    reader.uses_relay = True


@before(r"rename \d+ faro")
async def the_name_is_free(reader, code):
    await at_the_primary(reader, "rename", "faro", "tavira")


@before(r"^rmb-relay --join")
async def a_relay_is_invited(reader, code):
    reader.values["invitation"] = (await at_the_primary(reader, "invite", "--relay")).strip()


@before(r"^rmb-relay (relays remove|promote)", source="^rmb-relay")
async def there_is_a_second_relay(reader, code):
    if "second relay" in reader.terminals:  # it was promoted
        await reader.stop("second relay")
        await reader.world.reset()
        await the_relay_is_in_a_network(reader, code)
    reader.remove("second")
    await a_relay_is_invited(reader, code)
    line = reader.substitute("rmb-relay --join INVITATION --domain 203.0.113.8:8443")
    await reader.start("second relay", line, "listening")


@before(r"^rmb-relay promote")
async def this_is_the_second_relay(reader, code):
    reader.remove("rmb-relay-data")
    (reader.directory / "rmb-relay-data").symlink_to(reader.directory / "second")
    reader.uses_relay = "--force" in code
    if not reader.uses_relay:
        await reader.stop("relay")
        await reader.world.stop("relay")


@before(r"^rmb-relay partner", once=True)
async def there_is_another_network(reader, code):
    await at_the_primary(reader, "rename", "lisbon", "warehouse")
    await reader.start("globex", reader.substitute("rmb-relay --network globex --domain 203.0.113.8:8443"), "listening")
    invitation = await reader.world.command(
        "rmb-relay", "invite", "--for", "purchasing", "--data", reader.directory / "second"
    )
    await reader.world.join("purchasing", 6420, invitation.strip())


@before(r"^rmb-relay partner")
async def this_is_the_right_relay(reader, code):
    data = reader.directory / "second" if re.search("join|acme", code) else reader.world.relay_data
    reader.remove("rmb-relay-data")
    (reader.directory / "rmb-relay-data").symlink_to(data)


@before(r"^(pbpaste \| )?rmb-peer join")
async def there_is_an_invitation_and_no_site(reader, code):
    reader.has_changed_world = True
    reader.remove("rmb-gateway", "../etc/rmb")
    if "- < " in code:  # an earlier example has written the file
        return
    if printed := re.search(r"rmbjoin\S+", reader.last.output if reader.last and "invite" in reader.last.line else ""):
        reader.values["invitation"] = printed[0]
        return
    await reader.bring_up()
    if "--name lisbon" in code:  # the name must be free
        await reader.world.stop("lisbon")
        await reader.world.command("rmb-relay", "twins", "delete", "7", "--data", reader.world.relay_data)
    reader.values["invitation"] = await reader.world.invite(f"guest {secrets.token_hex(4)}")
    reader.uses_relay = "--name lisbon" not in code  # its earlier owner must not come back


@before(r"twin accept (7|lisbon)")
async def the_registry_contradicts_a_pin(reader, code):
    """The site has pinned another account than lisbon has now."""
    who = code.split()[-1]
    show = ("rmb-peer", "twin", "show", who, "--config", reader.world.site(HOME))
    await reader.bring_up()
    await reader.world.command(*show)
    async with Redis(decode_responses=True) as redis:
        key = "rmb:known-twins" if who == "7" else "rmb:known-twins:names"
        async for field, pin in redis.hscan_iter(key, f"{who} *"):
            await redis.hset(key, field, re.sub("[0-9a-f]{64}", "5e" * 32, pin))

        async def is_noticed():
            """If the registry is slow, the command uses the pin without comparing it."""
            await reader.world.command(*show, code=None)
            return [field async for field, _ in redis.hscan_iter(f"{key}:changed", f"{who} *")]

        await until_slowly(is_noticed)


@before(r"keys new --out me\.mnemonic|^rmb-peer --mnemonic-file me\.key|^rmb-peer (-m|--mnemonic) ")
async def there_is_no_site(reader, code):
    """These examples are for relays that need no invitation."""
    reader.remove("rmb-gateway", "gateway.toml")


@before(r"^rmb-peer --mnemonic-file me\.key", once=True)
async def a_relay_runs_on_this_machine(reader, code):
    await reader.start("open relay", "rmb-relay --data open", "listening")


@before(
    r"^rmb-peer (--mnemonic-file me\.mnemonic|(-m|--mnemonic) .*) --relay wss://relay\.example|^RHIO_RELAY|status --url"
)
async def a_relay_is_open_and_has_a_certificate(reader, code):
    line = "rmb-relay --tls-cert fullchain.pem --tls-key privkey.pem --domain {0} --listen {0} --data {0}"
    reader.values["relay"] = "127.0.0.1:8444"
    await reader.start("public relay", line.format("127.0.0.1:8444"), "listening")
    if "relay2" in code:
        await reader.start("relay2", line.format("127.0.0.1:8445") + " --registry https://127.0.0.1:8444", "listening")


@before(r"^rmb-peer (--mnemonic-file me\.key$|-m |--mnemonic )|^rmb-peer (join|restore) .*redis://localhost")
async def redis_runs_on_this_machine(reader, code):
    await valkey(reader, "127.0.0.1")


@before(r"--redis embedded|^rmb-peer --config|^rmb-peer restore .*--config|join .*(saved|--private)")
async def no_redis_runs_on_this_machine(reader, code):
    await reader.stop("127.0.0.1")


@before(r"^rmb-peer --config gateway\.toml")
async def the_site_is_back(reader, code):
    reader.write_config("gateway.toml", {})


@before(r"redis://10\.0\.0\.5")
async def another_machine_has_redis(reader, code):
    if re.match("rmb-relay (backup|twins|federation)", code):
        reader.values["redis"] = url_in(reader.world.relay_data)
    else:
        await valkey(reader, f"{OTHER_HOST}5")


@before(r"^rmb-relay twins (list|delete)", source="without-a-network")
@before(r"^rmb-relay federation", source="^rmb-relay$|federation.md", once=True)
async def the_relay_is_the_usual_one(reader, code):
    await reader.stop("relay", "gateway")
    reader.uses_relay, reader.uses_site = True, False
    for name in ("rmb-relay-data", "../var/lib/rmb-relay"):
        reader.remove(name)
        (reader.directory / name).symlink_to(reader.world.relay_data)


@before(r"status --admin-url")
async def a_relay_has_an_admin_port(reader, code):
    await reader.start("relay", "rmb-relay --admin-listen 127.0.0.1:9090 --data other", "listening")


@before(r"^rmb-peer backup .*--data /var/lib/rmb-peer")
async def the_data_directory_is_in_var(reader, code):
    data = re.search(r'(?m)^data = "(.*)"', reader.write_config("other.toml", {}).read_text())[1]
    (reader.world.root / "var/lib/rmb-peer").symlink_to(data)


@before(r"^rmb-peer restore", source="^rmb-peer", once=True)
async def the_gateway_has_a_backup(reader, code):
    await reader.world.relay()
    await reader.world.gateway(HOME)
    await reader.run("rmb-peer backup gateway.backup")
    await reader.leave_site()


@before(r"^rmb-peer restore .*--config")
async def the_site_has_lost_its_data(reader, code):
    reader.has_changed_world = True
    for path in reader.world.site(HOME).iterdir():
        if path.is_dir():
            shutil.rmtree(path)


@before(r"^rmb-relay restore", once=True)
async def the_relay_has_a_backup_and_a_new_machine(reader, code):
    await reader.bring_up()
    await reader.run("rmb-relay backup relay.backup")
    reader.remove("../var/lib/rmb-relay")


@before(r"--redis-cluster")
async def three_servers_are_a_cluster(reader, code):
    hosts = [f"{OTHER_HOST}{number}" for number in (1, 2, 3)]
    for host, slots in zip(hosts, ((0, 5460), (5461, 10922), (10923, 16383)), strict=True):
        await valkey(reader, host, "--cluster-enabled yes")
        async with Redis(host=host) as redis:
            await redis.execute_command("CLUSTER", "ADDSLOTSRANGE", *slots)
            await redis.execute_command("CLUSTER", "MEET", hosts[0], 6379)
    for host in hosts:
        async with Redis(host=host) as redis:
            await until(lambda redis=redis: is_complete(redis))


async def is_complete(redis):
    return b"cluster_state:ok" in await redis.execute_command("CLUSTER", "INFO")


# --- messages


@before(r"lisbon.stock", once=True)
async def lisbon_has_an_http_service(reader, code):
    await reader.bring_up(code)
    reader.write("public/articles/17", "in stock")
    await reader.start("http", "python3 -m http.server 8000 --bind 127.0.0.1 --directory public", "Serving")
    line = "rmb-peer serve stock --http http://localhost:8000"
    await reader.start("stock", line, "serving", reader.world.site("lisbon"))


async def request(reader, command, **more):
    """Send a request to lisbon, and return it as the service has received it."""
    await reader.bring_up("lisbon")
    reader.world.requests.pop(command, None)
    async with Redis() as redis:
        entry = {"cmd": command, "dst": "lisbon", "json": 1, "ret": "my-ret"} | more
        await redis.lpush("msgbus.system.local", json.dumps(entry))
        if command != "never":
            await until(lambda: redis.rpop("my-ret"))
    return await until(lambda: reader.world.requests.get(command))


@before(r"cancel 0c9a2f6e|msgbus\.system\.cancel")
async def a_request_is_being_handled(reader, code):
    reader.values["uid"] = (await request(reader, "never", ref="report-17")).uid


async def journal_has_the_end(reader, message):
    """The journal is written up to half a second after the caller has its result."""
    await reader.repeat(f"rmb-peer where {message}")


@before(r"^rmb-peer where", once=True)
async def a_request_has_had_its_response(reader, code):
    reader.values["uid"] = (await request(reader, "echo", ref="my-reference")).uid
    await journal_has_the_end(reader, "my-reference")


@before(r"keys verify")
async def a_signed_request_was_saved(reader, code):
    await reader.world.reset()  # earlier examples have replaced the site's key
    reader.uses_site = True
    proof = (await request(reader, "echo", sign=True)).proof
    reader.write("request.json", proof if isinstance(proof, str) else proof.decode())


@before(r"dead (list --unacknowledged$|retry (1|--all)|acknowledge)", source="when-a-message-fails")
async def an_order_has_failed(reader, code):
    await reader.bring_up("lisbon")
    order = {"dst": ["lisbon"], "cmd": "order.new", "json": {"id": 17}, "keep": 600}
    letter = {"kind": "request", "reason": "error 500", "group": "durable", "ending": "failed"}
    async with Redis() as redis:
        await redis.xadd("rmb:dead", letter | {"raw": json.dumps(order)})


@before(r"store_once|store-order")
async def the_hub_fails_its_first_attempt(reader, code):
    own_log = "import logging\nlogging.basicConfig(filename='orders.log')\n"  # it gets the cause of the retry
    reader.write("orders.py", own_log + "attempts = [1, 0]\n\ndef store_once(order):\n    1 / attempts.pop()\n")
    reader.write("store-order", '#!/bin/sh\n[ "$RMB_ATTEMPT" != 1 ]\n').chmod(0o755)


@before(r"(cancel|where) --site lisbon --key", source="^rmb-peer")
async def a_message_has_the_key(reader, code):
    await reader.bring_up("lisbon")
    options = "--delay 1d --wait delivered" if "cancel" in code else "--wait finished"
    key = code.partition("--key ")[2].split()[0]
    await reader.run(f"rmb-peer send lisbon echo 7 --key {key} {options}")
    if "cancel" not in code:
        await journal_has_the_end(reader, f"--site lisbon --key {key}")


@before(r"dead .*--site lisbon", source="rmb-peer dead")
async def the_gateway_knows_lisbon(reader, code):
    await reader.bring_up("lisbon")
    await reader.run("rmb-peer call lisbon echo 1")


@before(r"dead (list|show|retry|acknowledge --only)(?!.*mail)")
async def there_is_a_dead_letter(reader, code):
    await reader.bring_up()

    async def letters():
        return await reader.world.command("rmb-peer", "dead", "list", "--json", "--redis", "redis://localhost")

    if not await letters():
        async with Redis() as redis:
            await redis.lpush("msgbus.system.local", "not JSON")
    reader.values["letter"] = json.loads((await until(letters)).splitlines()[0])["id"]


@before(r"topic listen|my-news|client\.topic", once=True)
async def lisbon_keeps_publishing(reader, code):
    async def publish():
        async with reader.world.client("lisbon") as client, client.topic("news") as a, client.topic("builds") as b:
            while True:
                await asyncio.gather(a.say("from lisbon"), b.say("from lisbon"), asyncio.sleep(0.5))

    await reader.bring_up("lisbon")
    reader.in_background(publish())


@before(r"topic say logs")
async def somebody_listens_to_the_logs(reader, code):
    await reader.bring_up()
    await reader.start("listener", "rmb-peer topic listen logs --last 10")


@before(r"topic join", once=True)
async def an_iroh_node_runs(reader, code):
    await reader.bring_up("lisbon")
    line = f"rmb-peer topic join other --iroh {'0' * 64} --direct-listen 127.0.0.1:4712"
    node = await reader.start("node", line, "ticket:\n", reader.world.site("lisbon"))
    found = await until(
        lambda: re.search(r"can join (?P<iroh_node>\w+@[\d.:]+).*\n(?P<iroh_ticket>\w+)\n", node.output)
    )
    reader.values |= found.groupdict()


# --- px

MEMBERS = ("alpha", "beta", "gamma")


async def certificates(reader):
    if not (reader.directory / "cluster").exists():
        members = [f"{name}={OTHER_HOST}{number}:7401" for number, name in enumerate(MEMBERS, 1)]
        await reader.world.command("px", "certs", "new", reader.directory / "cluster", *members)


@before(r"--order |rmb-peer order|client\.order|\"grp\"|px (recover|backup|send)|px\.sock|\"seq\"")
async def a_px_cluster_runs(reader, code):
    if "alpha" not in reader.terminals and "--yes" not in code:
        await certificates(reader)
        reader.remove(*(f"cluster/{name}.data" for name in MEMBERS))
        for name in MEMBERS:
            await reader.start(name, f"px cluster/{name}.json")
        await reader.repeat("px status cluster/alpha.json")
        await reader.run("px send cluster/alpha.json first")


@before(r"order send", source="^rmb-peer order", once=True)
async def the_gateway_has_ordered_lists(reader, code):
    await reader.leave_site()
    await reader.bring_up()
    await reader.start("gateway", "rmb-peer --order cluster/alpha.json --order-groups bookings", "now connected")


@before(r"order listen bookings --count|\"grp\"|client\.order")
async def nobody_else_reads_the_list(reader, code):
    await reader.stop("reader")
    if "--count" in code:
        await reader.run("rmb-peer order send bookings next")


@before(r"px (recover|restore)")
async def the_members_are_stopped(reader, code):
    await reader.stop(*MEMBERS)
    reader.remove("cluster/beta.data")


@before(r"--registry px:", source="shared-registry")
async def the_other_relays_run(reader, code):
    for port, name in enumerate(MEMBERS[1:], 8081):
        line = f"rmb-relay --network acme --domain 127.0.0.1:{port} --data {name} --registry px:cluster/{name}.json"
        await reader.start(name, line)


@before(r"px certs root")
async def there_is_no_cluster(reader, code):
    await reader.stop("relay", *MEMBERS)
    reader.remove("cluster")


# --- NATS and S3


async def nats_server(reader, port):
    server = await EmbeddedNats.start(reader.directory / f"nats-{port}", port=port)
    reader.stack.push_async_callback(server.stop)


async def jetstream(port, method, *arguments, **options):
    async with await nats.connect(f"nats://127.0.0.1:{port}") as client:
        await getattr(client.jetstream(timeout=120), method)(*arguments, **options)


@before(r"^(remaphore|rhio|rmb-peer bridge) ", once=True)
async def nats_runs(reader, code):
    await nats_server(reader, 4222)


@before(r"^remaphore ", once=True)
async def nine_machines_know_each_other(reader, code):
    Nodes(reader.directory, "nats://127.0.0.1:4222", ["left", "right", *"abcdefg"])


@before(r"^remaphore wait")
async def five_machines_are_ready(reader, code):
    for name in "abcde":
        await reader.run(f"remaphore -c {name}.conf -s --durable -u ready-4711")


@before(r"^rhio ", once=True)
async def rhio_has_a_configuration(reader, code):
    await jetstream(4222, "add_stream", name="JOBS", subjects=["jobs.>"])
    reader.write("config.yaml", "readers: '*'\npublish:\n  nats_subjects:\n    - {subject: jobs.>, stream: JOBS}\n")
    for name in ("private-key.txt", "private.key"):
        reader.write(name, "5e" * 32)


@before(r"^rmb-peer bridge ", once=True)
async def lisbon_publishes_and_this_site_subscribes(reader, code):
    await nats_server(reader, 4223)
    await jetstream(4223, "add_stream", name="PLANT", subjects=["plant.>"], first_seq=1207)
    await jetstream(4222, "add_stream", name="COPY", subjects=["plant.>"], max_msg_size=2000)
    subject = {"subject": "plant.>", "stream": "PLANT"}
    there = {"nats": {"server": "nats://localhost:4223"}, "publish": {"subjects": [subject | {"readers": [HOME]}]}}
    here = {"nats": {"server": "nats://localhost:4222"}, "subscribe": {"subjects": [subject | {"twin": "lisbon"}]}}
    if any(re.search("bridge (sync|trash)", one.code) for one in examples_of(reader.source)):
        server = await reader.stack.enter_async_context(s3_server(reader.directory / "s3"))
        async with s3_store(server, "reports", "copies", "restored") as store:
            entry = trash_keys.name("2026/march.pdf", datetime.now(UTC), datetime(2026, 2, 1, tzinfo=UTC))
            await store.put("copies", entry, b"deleted")
            here["s3"] = there["s3"] = {
                "endpoint": server.url,
                "access-key": ACCESS_KEY,
                "secret-key": server.secret_key,
            }
        there["publish"]["buckets"] = [{"bucket": "reports", "readers": [HOME]}]
        here["subscribe"]["buckets"] = [
            {"bucket": "reports", "twin": "lisbon", "local-bucket": "copies", "trash-days": 30}
        ]
    reader.write_config("gateway.toml", {"bridge": here})
    reader.write_config("lisbon.toml", {"bridge": there}, "lisbon")
    reader.uses_relay = True  # also after `rmb-peer dev`
    await reader.bring_up()
    await reader.start("publisher", "rmb-peer bridge --config lisbon.toml", BRIDGE_READY)


@before(r"bridge sync")
async def no_bridge_runs(reader, code):
    await reader.stop("bridge")


@before(r"bridge (status|rewind|skip)")
async def the_bridge_runs(reader, code):
    if "bridge" not in reader.terminals or "--standby" in reader.terminals["bridge"].line:
        await reader.start("bridge", "rmb-peer bridge --config gateway.toml", BRIDGE_READY)


async def bridge_status(reader, *flags):
    config = ("--config", reader.directory / "gateway.toml")
    return await reader.world.command("rmb-peer", "bridge", "status", *config, *flags, code=None)


@before(r"bridge (rewind|skip)")
async def the_bridge_has_found_the_stream(reader, code):
    async def has_position():
        return re.search(r'"positions":\s*\{\s*"PLANT"', await bridge_status(reader, "--json"))

    await until(has_position)


@before(r"bridge skip")
async def a_message_blocks_the_subscription(reader, code):
    async def is_blocked():
        return "max_msg_size" in await bridge_status(reader)

    await jetstream(4223, "publish", "plant.large", bytes(5000))
    await reader.run("rmb-peer bridge rewind --config gateway.toml --to all")
    await until(is_blocked)
