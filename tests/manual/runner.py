"""Runs the examples of each page or help text that standard input names, and prints a line of JSON for each."""

import asyncio
import json
import re
import shlex
import shutil
import signal
import sys
import tomllib
import traceback
from importlib.util import find_spec
from pathlib import Path

from redis.asyncio import Redis

from tests.manual import sentinels
from tests.manual.examples import examples_of
from tests.manual.launcher import launching
from tests.manual.placeholders import OTHER_HOST
from tests.manual.reader import Reader
from tests.manual.situations import BRIDGE, BRIDGE_READY, GATEWAY, RELAY_START, SITUATIONS, valkey
from tests.manual.world import HOME, TOOLS, World
from tests.support import own_network
from tests.support.forks import Forks
from tests.support.schemas import SCHEMAS, faults
from tests.support.waiting import until


async def has_logs(reader):
    return "a line of the log" in reader.terminals["listener"].output


async def has_bookings(reader):
    async with Redis() as redis:
        return await redis.llen("msgbus.system.order.bookings") > 1


async def has_network(reader):
    return (reader.directory / "net.json").exists() and "parts" in (reader.directory / "net.json").read_text()


async def four_listen(reader):
    return reader.terminals["relay"].output.count('"listening"') == 4


async def adds(reader):
    async with reader.world.client() as client:
        return (await client.call(HOME, "calc.add", [1, 2], timeout_s=120)).json() == 3


async def finishes_an_order(reader):
    async with reader.world.client() as client:
        return await client.send(HOME, "order.place", {"id": 17}, wait="finished", timeout_s=120)


async def offers_its_status(reader):
    """Under the rules of the example before it, only `lisbon` may read the status."""
    await reader.bring_up("lisbon porto")
    settings = reader.world.site(HOME) / "gateway.toml"
    before = settings.read_text()
    settings.write_text((reader.directory / "example.toml").read_text())
    try:
        await reader.run("rmb-peer reload")
        call = f"rmb-peer call {HOME} site.status --config "
        assert '"healthy"' in await reader.run(call + str(reader.world.site("lisbon")))
        denied = await reader.start("command", call + str(reader.world.site("porto")))
        return await denied.end() == 1 and "403" in denied.output
    finally:
        settings.write_text(before)
        await reader.run("rmb-peer reload")


KEEPS_RUNNING = {
    r"serve site\.status": ("service", offers_its_status),
    r"store_once|store-order": ("service", finishes_an_order),
    GATEWAY: ("gateway", "now connected"),
    r"^rmb-relay (--domain b\.|--join)": ("second relay", "listening"),
    r"--processes 4": ("relay", four_listen),
    RELAY_START: ("relay", "listening"),
    BRIDGE: ("bridge", BRIDGE_READY),
    r"\brhio (?!.*--check-config)": ("bridge", BRIDGE_READY),
    r"^rmb-peer dev --json": ("dev", has_network),
    r"^rmb-peer dev(?! --once)": ("dev", "Ctrl-C stops"),
    r"^rmb-peer serve": ("service", "serving"),
    r"^rmb-peer watch(?!.*--once)": ("watcher", "watching"),
    r"^rmb-peer proxy": ("proxy", "listening"),
    r"^rmb-peer forward": ("forward", "listening"),
    r"^rmb-peer tunnels$": ("tunnels", "entry is running"),
    r"topic listen(?!.*--count)|client\.topic": ("reader", "from lisbon"),
    r"order listen(?!.*--(?:count|peek))|client\.order": ("reader", "12A"),
    r"^tail -f .* topic say": ("writer", has_logs),
    r"^tail -f .* order send": ("writer", has_bookings),
    r"replica\.db": ("replica", "applied 1"),
    r"topic join": ("iroh", "neighbor up"),
    r"^remaphore -v": ("receiver", "Ready"),
    r"service\.run\(\)": ("service", adds),
}
"""For an example that does not end by itself: its role, and what it prints, or what is true, once it works."""

EXIT_CODES = {r"bao repair .*--plan": 1}
"""Where the documented exit code is not 0."""

PRINTS = {
    r"dead retry --all$": "retried: ",
    r"BRPOP answers": '"hello"',
    r"^curl .*articles": "in stock",
    r"^remaphore -r": "right,0,done",
}
"""Where the exit code would be 0 after an error, too."""

REPEATED = r"(px|bridge|order|rmb-peer|rmb-relay) status|topic peers"
"""These report a failure until the programs that were just started have found each other and reported it."""

LISTS = {
    "msgbus.system.local": ("local_request", "short_request", "durable_request", "ordered_cancellation"),
    "msgbus.system.subscribe": ("topic_subscription",),
    "msgbus.system.publish": ("topic_publication",),
    "msgbus.system.cancel": ("cancellation",),
    "msgbus.system.where": ("where_query",),
}
"""The schemas of what `redis-cli` pushes, which succeeds with any text."""

_AWAITING = """
import ast, asyncio, sys
code = compile(open("example.py").read(), "example.py", "exec", ast.PyCF_ALLOW_TOP_LEVEL_AWAIT)
if coroutine := eval(code, {"__name__": "__main__"}):
    asyncio.run(coroutine)
"""


def look_up(table, code, default=None):
    return next((value for pattern, value in table.items() if re.search(pattern, code)), default)


def validate(document, schemas):
    found = {name: faults(name, document) for name in schemas}
    assert not all(found.values()), found


async def shell(reader, code, line=None):
    line = line or reader.substitute(code)
    if line.startswith("redis-cli") and "LPUSH" in line:
        *_, name, entry = shlex.split(line)
        validate(json.loads(entry), LISTS[name])
    if role_and_ready := look_up(KEEPS_RUNNING, code):
        role, ready = role_and_ready
        terminal = await reader.start(role, line, ready if isinstance(ready, str) else lambda: ready(reader))
    elif re.search(REPEATED, code):
        terminal = await reader.repeat(line)
    else:
        terminal = await reader.start("command", line)
        assert await terminal.end() == look_up(EXIT_CODES, code, 0), str(terminal)
    reader.last = terminal
    assert look_up(PRINTS, code, "") in terminal.output, str(terminal)
    assert "Traceback" not in terminal.output, str(terminal)


async def python(reader, code):
    """It may use `await` outside a function, as in `python -m asyncio`."""
    reader.write("example.py", reader.substitute(code))
    pytest = "PYTEST_DISABLE_PLUGIN_AUTOLOAD=1 python -m pytest -p rmb_peer.testing.plugin example.py"
    await shell(reader, code, pytest if "def test_" in code else f"python -c {shlex.quote(_AWAITING)}")


async def toml(reader, code):
    """Check it, together with the settings of the home site."""
    settings = tomllib.loads(reader.substitute(code))
    if "mnemonic-file" in settings:  # a whole file
        reader.write("example.toml", reader.substitute(code))
    else:
        reader.write_config("example.toml", settings)
    await reader.run("rmb-peer check-config --config example.toml")
    if "sentinel" in code:
        await reader.leave_site()
        await reader.start("gateway", "rmb-peer --config example.toml", "now connected")
        await sentinels.plan_a_failover(reader)
        await reader.stop("gateway", *sentinels.ROLES)


async def json_documents(reader, code):
    documents = [json.loads(text) for text in re.split(r"(?m)^(?=\{)", reader.substitute(code)) if text]
    for document in documents:
        await next((check for key, check in JSON_READERS.items() if key in document), any_schema)(reader, document)


async def px_configuration(reader, document):
    for name in ("beta", "gamma"):
        await reader.world.command("px", "certs", "root", reader.directory / name)
        shutil.copy(reader.directory / name / "root.pem", reader.directory / f"cluster/root-of-{name}.pem")
    reader.write("cluster/alpha.json", json.dumps(document))
    await reader.run("px check-config cluster/alpha.json")


async def px_request(reader, document):
    incoming, outgoing = await asyncio.open_unix_connection(reader.directory / "cluster/alpha.data/px.sock")
    try:
        outgoing.write(json.dumps(document).encode() + b"\n")
        response = json.loads(await until(incoming.readline))
    finally:
        outgoing.close()
    assert set(response) == {"seq", "number"}, response


async def _exchange(name, document):
    async with Redis() as redis:
        await redis.lpush(name, json.dumps(document))
        response = json.loads(await until(lambda: redis.rpop(document["ret"])))
    assert response["err"] is None, response


async def local_request(reader, document):
    await _exchange("msgbus.system.local", document)


async def ordered(reader, document):
    if "ret" in document:
        return await _exchange("msgbus.system.ordered", document)
    validate(document, ["ordered_message"])
    async with Redis() as redis:
        real = json.loads(await until(lambda: redis.lindex("msgbus.system.order.bookings", 0)))
    assert list(real) == list(document), real
    return None


async def service_response(reader, document):
    """Respond with it to a real request."""
    async with Redis() as redis:
        await redis.lpush("msgbus.system.local", json.dumps({"cmd": "raw", "dst": HOME, "json": 1, "ret": "raw"}))
        request = json.loads(await until(lambda: redis.rpop("msgbus.raw")))
        await redis.lpush("msgbus.system.reply", json.dumps(document | {"ref": request["ref"], "dst": request["src"]}))
        response = json.loads(await until(lambda: redis.rpop("raw")))
    assert all(response[key] == document.get(key) for key in {"json", "err"} & set(document)), response


async def streamed_request(reader, document):
    """A real request has the same keys and figures."""
    async with Redis() as redis:
        entry = {"cmd": "parts", "dst": HOME, "json": 1, "ret": "parts", "stream": True}
        await redis.lpush("msgbus.system.local", json.dumps(entry))
        request = json.loads(await until(lambda: redis.rpop("msgbus.parts")))
    assert request["credit"]["list"].startswith(document["credit"]["list"].rpartition(".")[0]), request
    request["credit"]["list"] = document["credit"]["list"]
    assert {key: request[key] for key in document} == document, request


async def any_schema(reader, document):
    validate(document, SCHEMAS)


JSON_READERS = {
    "me": px_configuration,
    "seq": px_request,
    "cmd": local_request,
    "grp": ordered,
    "credit": streamed_request,
    "dst": service_response,
}
"""By a key of the document."""


async def redis_commands(reader, code):
    await valkey(reader, f"{OTHER_HOST}5")
    async with Redis(host=f"{OTHER_HOST}5") as redis:
        for line in code.splitlines():
            await redis.execute_command(*line.split())


LANGUAGES = {
    "sh": shell,
    "python": python,
    "toml": toml,
    "json": json_documents,
    "redis": redis_commands,
    "conf": sentinels.start_servers,
    "sentinel": sentinels.start_sentinels,
}


def missing(code):
    """The optional program or package that this example needs and this machine lacks."""
    if re.search(r"--direct-listen|topic join|^rhio", code) and not find_spec("iroh"):
        return "iroh"
    return next((name for name in TOOLS if re.search(rf"(^|[|;] ){name} ", code) and not shutil.which(name)), None)


async def read(world, source):
    """Go on after a failure, to report all of a page at once."""
    result = {"source": source, "failed": [], "skipped": []}
    async with Reader(world, source) as reader:
        for example in examples_of(source):
            if example.reason:
                continue
            if name := missing(example.code):
                result["skipped"].append(f"{name} is not installed: {example.code}")
                continue
            try:
                for situation in SITUATIONS:
                    if situation.applies(example) and situation not in reader.prepared:
                        reader.prepared |= {situation} if situation.once else set()
                        await situation.prepare(reader, example.code)
                await reader.bring_up(example.code)
                await LANGUAGES[example.language](reader, example.code)
            except Exception as error:  # noqa: BLE001
                detail = error if isinstance(error, AssertionError) else traceback.format_exc(-3)
                result["failed"].append(f"{example.code}\n{detail}")
    result["failed"] += reader.failures
    return result


async def main(world):
    assert own_network.is_alone(), "the examples use fixed ports: see tests/support/own_network.py"
    signal.signal(signal.SIGINT, signal.default_int_handler)  # the examples would inherit that it is ignored
    async with launching(world.root):
        try:
            await world.build()
            while source := (await asyncio.to_thread(sys.stdin.readline)).strip():
                print(json.dumps(await read(world, source)), flush=True)
        finally:
            await world.stop_all()


if __name__ == "__main__":
    world = World(Path(sys.argv[1]))  # first, because it sets the variables of the programs
    with Forks() as forks, forks.in_use():
        asyncio.run(main(world))
