"""Every command accepts what any command accepts: a site name for a twin id, the site directory, and a working key.

The commands and their arguments come from the parsers. A new one fails the first test until it is in a table here.
"""

import asyncio
import json
import os
import re
import shlex
import shutil
import sys
from argparse import ArgumentParser, _SubParsersAction
from contextlib import AsyncExitStack
from pathlib import Path

import pytest

from relay.cli import main as relay_main
from relay.commands import COMMANDS as RELAY_COMMANDS
from rmb_peer.bridges.nats.login import NatsLogin
from rmb_peer.cli import main as peer_main
from rmb_peer.commands import COMMANDS
from rmb_peer.commands.run import load_gateway
from rmb_peer.gossip.core.tickets import Ticket
from rmb_peer.protocol.errors import BadRequest
from tests.support.command_lines import parser_of
from tests.support.nats import connected, make_stream, nats_server
from tests.support.processes import background, run_here, start_peer
from tests.support.relay_process import RelayProcess
from tests.support.waiting import until, until_slowly

UID = "0c9a2f6e-3d6f-4a53-9a71-0c5d7c6f1c11"
PORTO_IN_CHAT = r"chat +2 .* porto \(twin 2\)"

WITHOUT_SITE = {
    "dev": "makes its own sites",
    "completion": "prints a script",
    "px": "has its own configuration",
    "bao": "works on files",
    "repair": "takes the data directory of a gateway, relay or Redis",
    "keys new": "creates an identity",
    "service remove": "knows a service by its name",
}

AT_THE_SITE = {
    # command: its arguments, and a pattern in its output that only the site's settings produce
    "call": ("porto rmb.version --json", '"src_name": ?"porto"'),
    "send": ("porto note --wait delivered --json", '"stage": "delivered"'),
    "cancel": (UID, "no record of sending it"),
    "peers": ("", r"lisbon +1 +online"),
    "commands": ("porto", "no service at porto"),
    "topic say": ("news hello", r"\A\Z"),
    "topic listen": ("news --last 1 --count 1", "1\thello"),
    "topic ticket": ("payroll --peer porto --out tickets", "copy tickets"),
    "topic peers": ("", PORTO_IN_CHAT),
    "order send": ("jobs x --timeout 30", "--order"),
    "order status": ("", "--order"),
    "keys show": ("", "fingerprint"),
    "keys rotate": ("--out unused.key", "working key of twin 1"),
    "keys revoke": ("--all", "working key of twin 1"),
    "keys root": ("--out unused.key", "working key of twin 1"),
    "twin show": ("porto", r"twin: +2"),
    "twin accept": ("porto", "no pending change"),
    "twin names": ("", "porto +twin 2"),
    "twin create": ("", "has twin 1 already"),
    "twin update": ("", "working key of twin 1"),
    "twin list": ("", "only tfchain"),
    "where": ("", "to porto"),
    "status": ("", r"name: +lisbon"),
    "doctor": ("", "this identity is twin 1"),
    "queues": ("", r"faro \(twin 3\)"),
    "dead list": ("", "orders nothing"),
    "dead show": ("1-1", "no dead letter"),
    "dead retry": ("--all", "retried: [0-9]"),
    "dead purge": ("--all", "purged: [0-9]"),
    "dead acknowledge": ("", "acknowledged: 0 dropped"),
    "app add": ("shop", "redis://app-shop:|shop exists"),
    "app list": ("", "name +address"),
    "app remove": ("other", "no login other"),
    "backup": ("saved", "written and verified"),
    "restore": ("saved", "not empty"),
    "bridge status": ("", r"(?s)lisbon \(twin 1\).*porto \(twin 2\).*from porto \(twin 2\)"),
    "bridge sync": ("", "no bucket is subscribed"),
    "bridge check": ("", "no bucket subscription"),
    "bridge confirm": ("", "no bucket subscription"),
    "bridge trash": ("", "names a bucket"),
    "bridge restore": ("--prefix 2026/", "names a bucket"),
    "bridge rewind": ("--to all", "stream OUT2"),
    "bridge skip": ("", "OUT2"),
    "service show": ("bridge {user}", "bridge --config .*/rmb-gateway/gateway.toml"),
    "check-config": ("", 'name = "lisbon"'),
    "tunnels": ("--check", r"\A\Z"),
    "reload": ("", "reloaded the gateway"),
}

STARTED = {"run", "bridge run", "join", "exec", "serve", "proxy", "forward"}
"""These have steps of their own in the test."""

PARSED = {
    # command: its arguments, and why it is not run
    "topic join": ("news --iroh " + "00" * 32, "needs a network namespace"),
    "order listen": ("jobs", "waits for a px member"),
    "watch": ("scans porto note --delete", "needs a folder; tests/folders runs it"),
    "keys verify": ("", "reads standard input"),
    "service install": ("", "changes this machine"),
}

BY_NAME = {
    # argument: a command line with it, and a pattern in the output for the name porto
    "rmb-peer dead list site": ("dead list --count --site {}", r"\A\d+\n\Z"),
    "rmb-peer dead retry site": ("dead retry --all --site {}", r"\Aretried: \d+\n\Z"),
    "rmb-peer dead purge site": ("dead purge --all --site {}", r"\Apurged: \d+\n\Z"),
    "rmb-peer call twin": ("call {} rmb.version --json", '"src": ?"?2'),
    "rmb-peer send twin": ("send {} note --wait delivered --json", '"stage": "delivered"'),
    "rmb-peer commands site": ("commands {}", "no service at"),
    "rmb-peer cancel site": ("cancel --site {}", r"no waiting durable message matches\n"),
    "rmb-peer where site": ("where --site {} --key unused", r"for that site\n"),
    "rmb-peer peers after": ("peers --after {} --json", r'"peers": \[\{"twin": 3,'),
    "rmb-peer doctor to": ("doctor --to {}", "ok +porto +responded"),
    "rmb-peer topic say peer": ("topic say other hello --peer {}", r"\A\Z"),
    "rmb-peer topic listen peer": ("topic listen news --last 1 --count 1 --peer {}", "hello"),
    "rmb-peer topic listen authors": ("topic listen news --last 1 --count 1 --from {},lisbon", "hello"),
    "rmb-peer topic ticket peer": ("topic ticket payroll --peer {} --out ticket-for-porto", "copy"),
    "rmb-peer twin show id": ("twin show {}", r"twin: +2"),
    "rmb-peer twin accept id": ("twin accept {}", "the name porto has no pending change"),
    "rmb-peer bridge source": ("bridge rewind --to all --source {}", "stream OUT2"),
    "rmb-relay twins suspend twin": ("twins suspend {}", r"porto \(twin 2\) is suspended"),
    "rmb-relay twins resume twin": ("twins resume {}", r"porto \(twin 2\) is resumed"),
    "rmb-relay twins delete twin": ("twins delete {}", r"porto \(twin 2\) is deleted"),
}

IN_A_NAMED_NETWORK = {
    # arguments whose names tests/relay/commands/test_sites.py covers
    *("rmb-relay rename site", "rmb-relay remove site", "rmb-relay history site"),
    *("rmb-relay group add site", "rmb-relay group remove site"),
    # and tests/integration/combinations/test_two_networks.py
    *("rmb-relay partner share what", "rmb-relay partner unshare what"),
}

OF_SERVERS = {"rmb-peer forward site", "rmb-peer proxy to", "rmb-peer watch site"}
"""Arguments whose names connections/test_tcp.py, http/test_real_programs.py and folders/test_kills.py cover."""

SETTINGS_BY_NAME = {
    # a setting of run, doctor and check-config: its flags, and a pattern in the output of check-config
    "allow": ("--allow porto:a", "porto:a"),
    "deny": ("--deny porto:a", "porto:a"),
    "group": ("--group shops=porto", "shops=porto"),
    "topic_peers": ("--topic-peers porto", 'topic-peers = ."porto"'),
    "topic_members": ("--topic-members news=porto", "news=porto"),
    "legacy_twins": ("--legacy-twins porto --names porto=2", r"legacy-twins = \[2\]"),
}

ONLY_IDS = {
    "names": "defines what a name stands for",
    "admit": "decides who may connect, and a twin takes its name after that",
}


def _leaves(words: str, parser: ArgumentParser):
    """Yield each command with its parser; `bridge` has its actions in a positional argument."""
    for action in parser._actions:
        if isinstance(action, _SubParsersAction):
            for name, inner in action.choices.items():
                yield from _leaves(f"{words} {name}", inner)
            return
        if action.dest == "what" and action.choices:
            yield from ((f"{words} {name}", parser) for name in action.choices)
            return
    yield words, parser


def _commands(program: str, names) -> dict[str, ArgumentParser]:
    return {words: one for name in names for words, one in _leaves(name, parser_of([program, name])[0])}


def _site_commands() -> dict[str, ArgumentParser]:
    found = _commands("rmb-peer", COMMANDS.keys() - WITHOUT_SITE.keys())
    return {words: parser for words, parser in found.items() if words not in WITHOUT_SITE}


def _is_twin(action) -> bool:
    described = re.search(r"twin ids?\b|ids? of twins|name or id", action.help or "")
    named = re.search("TWIN|SITE", str(action.metavar)) or re.fullmatch(r"twins?|sites?", action.dest)
    return action.nargs != 0 and bool(named or described)


@pytest.mark.slow
def test_the_tables_have_every_command_and_every_twin_argument():
    assert _site_commands().keys() == {*AT_THE_SITE, *STARTED, *PARSED}
    relay = _commands("rmb-relay", RELAY_COMMANDS) | {"run": parser_of(["rmb-relay"])[0]}
    settings, arguments = set(), set()
    for program, commands in (("rmb-peer", _site_commands()), ("rmb-relay", relay)):
        for words, parser in commands.items():
            assert "--config" in parser._option_string_actions, words
            for action in filter(_is_twin, parser._actions):
                if words in ("run", "doctor", "check-config") and action.dest != "to":
                    settings.add(action.dest)
                else:
                    arguments.add(f"{program} {parser.prog.partition(' ')[2]} {action.dest}")
    arguments.remove("rmb-peer app add group")  # a Unix group
    assert arguments == BY_NAME.keys() | IN_A_NAMED_NETWORK | OF_SERVERS
    assert settings == {*SETTINGS_BY_NAME, *ONLY_IDS}


class Network:
    """A relay as the README sets it up, and the sites lisbon (1), porto (2) and faro (3, offline)."""

    def __init__(self, root: Path, stack: AsyncExitStack) -> None:
        self.root, self.stack, self.faults = root, stack, []
        self.site = root / "lisbon/rmb-gateway"

    async def run(self, line: str, program: str = "rmb-peer") -> tuple[int, str]:
        words = shlex.split(line)
        if program == "rmb-relay":
            ended = await run_here(relay_main, *words, "--data", str(self.root / "relay"))
        else:
            ended = await run_here(peer_main, *words)
        return ended.code, ended.out.decode() + ended.err

    async def must(self, line: str, program: str = "rmb-peer") -> str:
        code, text = await self.run(line, program)
        assert code == 0, (line, text)
        return text

    async def expect(self, line: str, pattern: str, program: str = "rmb-peer") -> None:
        _, text = await self.run(line, program)
        if not re.search(pattern, text):
            self.faults.append(f"{program} {line}: no {pattern!r} in {text!r}")

    async def start(self, line: str, pattern: str):
        """Start a process, and return it once its output has the pattern."""
        log = self.root / f"{len(list(self.root.glob('*.log')))}.log"
        with log.open("wb") as file:
            process = await start_peer(*shlex.split(line), stdout=file.fileno(), stderr=file.fileno())
        await self.stack.enter_async_context(background(process))
        await until(lambda: re.search(pattern, log.read_text()) or process.returncode is not None)
        assert process.returncode is None, log.read_text()
        return process

    async def add_bridge(self, directory: Path, twin: int, other: str) -> None:
        server = await self.stack.enter_async_context(nats_server(self.root / f"nats{twin}"))
        async with connected(NatsLogin((server.url,))) as connection:
            await make_stream(connection, f"OUT{twin}", f"of.{twin}")
            await make_stream(connection, f"OUT{3 - twin}", f"of.{3 - twin}")
        with (directory / "gateway.toml").open("a") as file:
            file.write(
                f'[bridge.nats]\nserver = "{server.url}"\n'
                f'[[bridge.publish.subjects]]\nsubject = "of.{twin}"\nstream = "OUT{twin}"\nreaders = ["{other}"]\n'
                f'[[bridge.subscribe.subjects]]\ntwin = "{other}"\nsubject = "of.{3 - twin}"\n'
                f'stream = "OUT{3 - twin}"\n'
            )


@pytest.fixture
async def network(tmp_path_factory, monkeypatch):
    root = tmp_path_factory.mktemp("e")  # short enough for a socket
    async with AsyncExitStack() as stack:
        flags = ("--tls", "own", "--admission", "ticket", "--registry-read", "members")
        stack.push_async_callback((await RelayProcess.start(root / "relay", *flags)).end)
        net = Network(root, stack)
        net.invitations = {}
        for name in ("lisbon", "porto", "faro"):
            invited = json.loads(await net.must(f"invite --for {name} --once --json", "rmb-relay"))
            net.invitations[name] = invited["invitation"]
            await net.must(f"join {invited['invitation']} --folder {root}/{name}/rmb-gateway --private-redis")
        monkeypatch.chdir(net.site.parent)
        yield net


@pytest.mark.release
@pytest.mark.timeout(900)  # over a hundred commands beside nine processes
async def test_every_command_takes_a_name_the_site_directory_and_a_working_key(network, monkeypatch):
    net, site, porto = network, network.site, network.root / "porto/rmb-gateway"
    key, root_key = site.parent / "gateway.key", site.parent / "root.mnemonic"
    shutil.copy(site / "me.mnemonic", root_key)
    await net.must("keys rotate --mnemonic-file root.mnemonic --out gateway.key")
    await net.expect("doctor --to nowhere --mnemonic-file gateway.key", r"wrong +nowhere .*no site")

    joined = await net.must(f"join {net.invitations['lisbon']} --folder new --mnemonic-file {key} --private-redis")
    assert re.search(r"twin: +1", joined) and "lisbon" in joined

    await net.add_bridge(site, 1, "porto")
    await net.add_bridge(porto, 2, "lisbon")
    await net.start("--mnemonic-file gateway.key", "now connected")
    await net.start(f"--config {porto}", "now connected")
    shutil.copy(key, site / "me.mnemonic")  # from now on the root key is offline
    await net.start(f"bridge --config {porto}", "")
    await net.start("bridge --mnemonic-file gateway.key", "")
    await until_slowly(lambda: net.run("bridge rewind --to all"), equals=(0, "stream OUT2 is now copied from: all\n"))
    await until_slowly(lambda: _has(net, "bridge status", "OUT2:0"))
    await net.start(f"topic listen chat --peer lisbon --config {porto}", "")
    await net.start("topic listen chat --peer porto", "")
    await net.start(f"exec -- {sys.executable} -m rmb_peer serve echo -- cat", "echo")
    await net.must("send faro note")
    await until_slowly(lambda: _has(net, "queues", r"faro \(twin 3\)"))
    await net.must("call porto rmb.version")
    await until_slowly(lambda: _has(net, "where", "to porto"))
    await net.start("proxy --listen 0", "127.0.0.1")
    await net.start("forward 0 porto pg", "127.0.0.1")
    await until_slowly(lambda: _has(net, "topic peers", PORTO_IN_CHAT))

    commands, user = _site_commands(), "--user root" if os.geteuid() == 0 else ""
    for place, flags in ((site.parent, ""), (net.root, f"--config {site}"), (site, f"--mnemonic-file {key}")):
        monkeypatch.chdir(place)
        fitting = {
            words
            for words, parser in commands.items()
            if not flags or flags.split()[0] in parser._option_string_actions
        }
        for words, (arguments, pattern) in AT_THE_SITE.items():
            if words in fitting:
                await net.expect(f"{words} {arguments.format(user=user)} {flags}", pattern)
        for words in fitting & PARSED.keys():
            parser, rest = parser_of(["rmb-peer", *f"{words} {PARSED[words][0]} {flags}".split()])
            found = parser.parse_args(rest)
            assert str(site) in str(getattr(found, "redis", found.config)), words

    monkeypatch.chdir(site.parent)
    uid = json.loads(await net.must("send porto note --wait delivered --json"))["uid"]
    await until_slowly(lambda: _has(net, f"where {uid}", r"with porto \(twin 2\)"))
    await net.expect("status", r"for faro \(twin 3\)")
    await net.expect("invite --list", r"porto \(twin 2\)", "rmb-relay")
    for flags, pattern in SETTINGS_BY_NAME.values():
        await net.expect(f"check-config {flags}", pattern)
    await net.expect("check-config --legacy-twins porto", r"add porto to \[names\]")
    for argument, (line, pattern) in BY_NAME.items():
        program = argument.split()[0]
        code, text = await net.run(line.format("nowhere"), program)
        if code == 0 or "nowhere" not in text or "usage:" in text:
            net.faults.append(f"{argument}: an unknown name gives {code}, {text!r}")
        await net.expect(line.format("porto"), pattern, program)
    await net.must("keys revoke --all --mnemonic-file root.mnemonic")
    assert not net.faults, "\n".join(net.faults)
    assert Ticket.from_text(Path("ticket-for-porto").read_text().split()[-1]).peers == (2,)


async def _has(net: Network, line: str, pattern: str) -> bool:
    return bool(re.search(pattern, (await net.run(line))[1]))


@pytest.mark.slow
async def test_the_key_of_another_twin_does_not_run_the_site_nearby(network):
    """It would send the site's waiting messages as that twin."""
    await network.must("keys new --out stranger.key")
    await network.must("keys rotate --out gateway.key")
    for file, is_used in (("stranger.key", False), ("../porto/rmb-gateway/me.mnemonic", False), ("gateway.key", True)):
        flags = {"mnemonic_file": file}
        config, _ = await asyncio.to_thread(load_gateway, flags, None)
        assert (config.name == "lisbon", flags["config"] is not None) == (is_used, is_used), file

    async def uses_site(file: str) -> bool:
        return (await asyncio.to_thread(load_gateway, {"mnemonic_file": file}, None))[0].name == "lisbon"

    own_key = network.site / "me.mnemonic"
    own_key.rename("root.mnemonic")
    assert await uses_site("gateway.key")
    ticket = (network.site / "ticket").read_text()
    shutil.copy("../porto/rmb-gateway/ticket", network.site)  # as with an invitation that admits both twins
    with pytest.raises(BadRequest, match="key of twin 2, but the site's name lisbon belongs to twin 1"):
        await uses_site("../porto/rmb-gateway/me.mnemonic")
    (network.site / "ticket").write_text(ticket)

    await network.must("keys revoke --all --mnemonic-file root.mnemonic")
    await network.must("keys rotate --mnemonic-file root.mnemonic --out next.key")
    shutil.copy("gateway.key", own_key)
    assert await uses_site("next.key"), "the site's file has a revoked key"
    assert await uses_site("gateway.key"), "the gateway reports a revoked key"

    shutil.copy("root.mnemonic", own_key)
    await network.must("twins suspend 1", "rmb-relay")
    await until_slowly(lambda: _has(network, "twin show 1", "suspended|not admitted"))
    assert await uses_site("next.key"), "it would start with the default relay and Redis, and without the site's rules"
