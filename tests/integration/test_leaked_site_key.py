"""Follows "If a site key has leaked" in docs/operations/key-management.md, with the commands of that page.

The thief has a copy of the site directory of `porto`, and runs a gateway on it throughout.
"""

import base64
import json
import re
import shlex
import shutil
import sys
from contextlib import AsyncExitStack
from itertools import count
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest
from redis.asyncio import Redis

from tests.manual.examples import in_page
from tests.support.ports import server_port
from tests.support.processes import ROOT, environment
from tests.support.terminal import Terminal
from tests.support.waiting import until, until_slowly

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

PAGE = "docs/operations/key-management.md"
TEXT = (ROOT / PAGE).read_text(encoding="utf-8")
MODULES = {"rmb-peer": "rmb_peer", "rmb-relay": "relay"}


def commands_under(heading):
    section = re.search(rf"(?ms)^#+ {heading}\n(.*?)^#", TEXT)[1]
    return [example.code for example in in_page(PAGE, section)]


class Machines(AsyncExitStack):
    """A working directory each for `relay`, `hq`, `porto` and `thief`."""

    def __init__(self, root):
        super().__init__()
        self.root, self.running, self._logs = root, {}, count()
        for name in ("relay", "hq", "porto", "thief"):
            (root / name).mkdir()

    async def _start(self, where, command):
        program, *words = shlex.split(command)
        if "<" in words:  # the fork server has no shell, and `join` also takes the invitation as an argument
            words[-3:] = [(self.root / where / words[-1]).read_text()]
        words = (sys.executable, "-m", MODULES[program], *words) if program in MODULES else None
        log = self.root / f"{next(self._logs)}.log"
        terminal = await Terminal.start(command, self.root / where, environment(), log, words)
        self.push_async_callback(terminal.stop)
        return terminal

    async def attempt(self, where, line):
        terminal = await self._start(where, line)
        await terminal.end()
        return terminal

    async def run(self, where, line):
        terminal = await self.attempt(where, line)
        assert terminal.process.returncode == 0, str(terminal)
        return terminal.output

    async def start(self, where, line="rmb-peer", ready="now connected"):
        self.running[where] = await self._start(where, line)
        await self.running[where].until(ready)

    async def follow(self, lines):
        """Run each line where the page says."""
        for line in lines:
            if re.match("rmb-peer( -|$)", line):
                await self.start("porto", line)
            elif line.startswith("rmb-relay"):
                await self.run("relay", line)
            elif "twin accept" in line:
                await until_slowly(self._hq_reports_the_conflict)
                await self.run("hq", line)
            else:
                if "porto.txt" in line:
                    shutil.copy(self.root / "relay/porto.txt", self.root / "porto")
                await self.run("porto", line)

    async def _hq_reports_the_conflict(self):
        return "conflict" in (await self.attempt("hq", "rmb-peer twin names")).output

    async def send(self, where, receiver, text, wait="delivered"):
        await self.run(where, f"rmb-peer send {receiver} note {text} --schema text/plain --wait {wait}")

    async def received(self, where):
        """The twin id of each waiting message's sender, by the message's text."""
        async with Redis(unix_socket_path=str(self.root / where / "rmb-gateway/store/valkey.sock")) as redis:
            requests = map(json.loads, await redis.lrange("msgbus.note", 0, -1))
        return {base64.b64decode(request["dat"]).decode(): int(request["src"]) for request in requests}

    async def site(self, name):
        (site,) = json.loads(await self.run("relay", f"rmb-relay sites {name} --json"))
        return site

    async def relays_of_porto(self):
        return json.loads(await self.run("hq", "rmb-peer twin show porto --json"))["relays"]

    async def dead_letters(self, where):
        return [json.loads(line) for line in (await self.run(where, "rmb-peer dead list --json")).splitlines()]

    async def steal(self, command):
        """Copy the site directory, create `own.key` with this command, and take the site's place with that key."""
        copy = self.root / "thief/rmb-gateway"
        shutil.copytree(self.root / "porto/rmb-gateway", copy, ignore=shutil.ignore_patterns("*.sock"))
        settings = copy / "gateway.toml"
        settings.write_text(re.sub(r"(?m)^http = .*\n", "", settings.read_text()))  # porto needs that port
        await self.run("thief", f"{command} --out own.key")
        await self.start("thief", "rmb-peer --config rmb-gateway --mnemonic-file own.key")
        await self.send("thief", "hq", "forged")
        await self.send("hq", "porto", "intercepted")
        assert (await self.received("hq"))["forged"] == (await self.site("porto"))["twin"]
        assert "intercepted" in await self.received("thief")

    async def check_that_only_the_real_site_works(self):
        await self.running["thief"].until("relay closed the connection")
        await self.attempt("thief", "rmb-peer send hq note forged-later --schema text/plain")
        await self.send("hq", "porto", "secret")
        await self.send("porto", "hq", "genuine")
        porto = await self.site("porto")
        assert porto["groups"] == ["shops"]
        assert "secret" in await self.received("porto")
        assert "secret" not in await self.received("thief")
        await self.running["thief"].stop()
        for key in ("own.key", "rmb-gateway/me.mnemonic"):
            identity = f"--config rmb-gateway --mnemonic-file {key}"
            assert (
                await self.attempt("thief", f"rmb-peer keys root --out again.key {identity}")
            ).process.returncode == 1
            await self._check_that_a_gateway_is_rejected(f"rmb-peer {identity}")
        shutil.copy(self.root / "porto/invitation", self.root / "thief")
        assert "revoked" in (await self.attempt("thief", "rmb-peer join --folder other - < invitation")).output
        at_hq = await self.received("hq")
        assert at_hq["genuine"] == porto["twin"]
        assert "forged-later" not in at_hq

    async def _check_that_a_gateway_is_rejected(self, line):
        gateway = await self._start("thief", line)
        await until(lambda: not gateway.runs or "relay does not admit this twin" in gateway.output)
        await gateway.stop()
        assert re.search("was revoked|has been replaced|was removed", gateway.output), str(gateway)
        assert "now connected" not in gateway.output


@pytest.fixture
async def machines():
    """`hq` and `porto` have pinned each other. Not below `tmp_path`, which is too long for a socket."""
    with TemporaryDirectory() as root:
        async with Machines(Path(root)) as machines:
            address = f"127.0.0.1:{server_port()}"
            relay = f"rmb-relay --network acme --safe-defaults --domain {address} --listen {address}"
            await machines.start("relay", relay, "listening")
            for name in ("hq", "porto"):
                invite = f"rmb-relay invite --for {name} --group shops --reusable --output ../{name}/invitation"
                await machines.run("relay", invite)
                await machines.run(name, "rmb-peer join - < invitation")
                await machines.start(name)
            await machines.send("hq", "porto", "before")
            await machines.send("porto", "hq", "before")
            yield machines


@pytest.mark.release
async def test_the_site_keeps_its_twin_if_the_thief_has_not_replaced_the_root_key(machines):
    before = await machines.site("porto")
    await machines.running["porto"].stop()
    await machines.steal("rmb-peer keys rotate")
    (relay,) = await machines.relays_of_porto()
    alias = relay.replace("127.0.0.1", "localhost")
    update = f"rmb-peer twin update --config rmb-gateway --relay wss://{relay} --relay wss://{alias}"
    assert alias in await machines.run("thief", update)
    *locking_out, start = commands_under("If a site key has leaked")

    await machines.follow(locking_out)
    await machines.running["thief"].until("relay closed the connection")
    await machines.send("hq", "porto", "waiting", wait="accepted")
    await machines.follow([start])

    await machines.check_that_only_the_real_site_works()
    assert (await machines.site("porto"))["twin"] == before["twin"]
    await until_slowly(machines.relays_of_porto, equals=[relay])
    assert set(await machines.received("porto")) == {"before", "waiting", "secret"}
    assert "forged" in await machines.received("hq")
    (letter,) = await until_slowly(lambda: machines.dead_letters("hq"))
    await machines.run("hq", f"rmb-peer dead retry {letter['id']}")
    await until(lambda: _has(machines, "porto", "intercepted"))


async def test_a_suspended_site_replaces_its_keys_before_it_is_resumed(machines):
    await machines.running["porto"].stop()
    await machines.steal("rmb-peer keys rotate")
    suspend, resume = re.findall(r"`(rmb-relay twins \w+ porto)`", TEXT)
    *locking_out, start = commands_under("If a site key has leaked")

    await machines.follow([suspend, *locking_out, resume, start])

    await machines.check_that_only_the_real_site_works()


@pytest.mark.release
async def test_the_site_gets_a_new_twin_under_its_name_if_the_thief_was_first(machines):
    before = await machines.site("porto")
    await machines.steal("rmb-peer keys root")
    await machines.send("porto", "hq", "unsent", wait="accepted")
    await machines.running["porto"].stop()
    revoke, replace, *_ = commands_under("If a site key has leaked")

    await machines.follow([revoke])
    printed = (await machines.attempt("porto", replace)).output
    quoted = re.search(r"\| `(.*)` \| Continue at \[If the thief", TEXT)[1]
    assert quoted.replace("…", str(before["twin"])) in printed
    await machines.follow(commands_under("If the thief was first"))

    await machines.check_that_only_the_real_site_works()
    at_hq = await machines.received("hq")
    assert at_hq["unsent"] == at_hq["genuine"] != before["twin"]
    assert "forged" not in at_hq
    assert "before" in await machines.received("porto")
    letters = await machines.dead_letters("hq")
    assert {letter["kind"] for letter in letters} == {"request", "received"}
    await machines.run("hq", "rmb-peer dead retry " + " ".join(x["id"] for x in letters if x["kind"] == "request"))
    await until(lambda: _has(machines, "porto", "intercepted"))


async def _has(machines, where, text):
    return text in await machines.received(where)
