"""`rmb-peer doctor`: checks everything that message delivery depends on, and suggests fixes.

It contacts only the Redis, relays and registry in the gateway's settings, and the twins given with `--to`.
"""

import argparse
import asyncio
import json
import logging
import sys
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from pathlib import Path
from typing import TYPE_CHECKING

from rmb_peer.commands import run
from rmb_peer.commands.shared.command_line import EXIT_FAILED, EXIT_OK, EXIT_USAGE, complain
from rmb_peer.commands.twin.common import twin_or_name
from rmb_peer.monitoring.offers import Selection
from rmb_peer.runtime.configuration.settings import read_flags, read_toml
from rmb_peer.runtime.display.error_text import without_wire_prefix

if TYPE_CHECKING:
    from rmb_peer.commands.diagnostics.findings import Finding
    from rmb_peer.gateway.configuration.config import GatewayConfig
    from rmb_peer.protocol.identity import Identity

PROG = "rmb-peer doctor"

_EPILOG = f"""\
examples:
  rmb-peer doctor --config gateway.toml               use the same flags as the gateway
  rmb-peer doctor --config gateway.toml --to lisbon   also send a message to that site
  rmb-peer doctor --config gateway.toml --json | jq '.[] | select(.result != "ok")'

It can run beside the gateway, and changes nothing. --json: a list of result (ok, warning, wrong), what, text, advice.

exit codes:
  {EXIT_OK}  messages are delivered; there may be warnings
  {EXIT_FAILED}  a check failed
  {EXIT_USAGE}  wrong usage, or the gateway could not start with these settings
"""

_COLOURS = {"ok": "green", "warning": "yellow", "wrong": "bold red"}


def build_parser() -> argparse.ArgumentParser:
    """Build the argument parser of `rmb-peer doctor`: the gateway's flags, plus `--to` and `--json`."""
    parser = run.build_parser()
    parser.prog = PROG
    parser.description = "Diagnose delivery problems and suggest fixes."
    parser.epilog = _EPILOG
    parser.add_argument(
        "--to",
        action="append",
        type=twin_or_name,
        metavar="TWIN",
        help="also send a test message to this site name or twin id; repeatable",
    )
    parser.add_argument("--json", action="store_true", help="print only JSON on standard output")
    return parser


def main(argv: list[str]) -> int:
    """Run `rmb-peer doctor` and return its exit code; the help lists the codes."""
    flags = read_flags(build_parser(), argv)
    mnemonic = flags.pop("mnemonic", None)
    _ = flags.pop("uploads", None)
    twins = flags.pop("to", None) or []
    as_json = flags.pop("json", False)

    from rmb_peer.protocol.errors import LocalError

    logging.getLogger("rmb").setLevel(logging.CRITICAL)  # the findings report all that matters
    selection = Selection("rmb-peer", flags.get("config"), flags.get("redis"))
    try:
        config, identity = run.load_gateway(flags, mnemonic)
        findings = _examine_names(config, flags.get("config"), quiet=as_json)
        findings += asyncio.run(_examine(config, identity, twins, flags.get("config"), selection, quiet=as_json))
    except LocalError as error:
        complain(PROG, f"{error} (`rmb-peer check-config` validates only the settings)")
        return EXIT_USAGE
    if as_json:
        print(json.dumps([{name: getattr(one, name) for name in one.__slots__} for one in findings]))
    return EXIT_FAILED if any(one.result == "wrong" for one in findings) else EXIT_OK


def _examine_names(config: "GatewayConfig", path: Path | None, *, quiet: bool) -> "list[Finding]":
    from rmb_peer.commands.diagnostics.findings import doubtful
    from rmb_peer.commands.diagnostics.names import examine_names

    try:
        in_bridge: list[str] = []
        if path and "bridge" in read_toml(path):
            from rmb_peer.commands.shared.bridge_file import BridgeFile

            in_bridge = BridgeFile(path).named.outline()[1]
        found = list(examine_names(config, in_bridge))
    except ValueError as error:
        found = [*examine_names(config, ()), doubtful("names", str(error), "correct the table [bridge]")]
    for finding in () if quiet else found:
        _print(finding)
    return found


async def _examine(
    config: "GatewayConfig",
    identity: "Identity",
    twins: list[int | str],
    path: Path | None,
    selection: Selection,
    *,
    quiet: bool,
) -> "list[Finding]":
    from dataclasses import replace

    config.trust().apply()
    found = []
    async for plain in _findings(config, identity, twins, path):
        finding = replace(plain, advice=selection.in_text(plain.advice)) if plain.advice else plain
        found.append(finding)
        if not quiet:
            _print(finding)
    return found


async def _findings(
    config: "GatewayConfig", identity: "Identity", twins: list[int | str], path: Path | None
) -> "AsyncIterator[Finding]":
    """Check the gateway's Redis, relays, registry record and message delivery, in that order, and yield each result.

    `twins` are the other twins to which test requests are sent, and `path` is the configuration file.
    """
    from rmb_peer.commands.bridge.site_warnings import bridge_warnings
    from rmb_peer.commands.diagnostics import network
    from rmb_peer.commands.diagnostics.access import access_line, examine_rules
    from rmb_peer.commands.diagnostics.findings import doubtful, good
    from rmb_peer.commands.diagnostics.messages import ask_twins, find_record, greet_by
    from rmb_peer.commands.diagnostics.relay import examine_relay
    from rmb_peer.commands.diagnostics.store import examine_owner, examine_store, gateway_runs, store_url
    from rmb_peer.commands.shared.registry_connection import site_registry
    from rmb_peer.commands.shared.site_registry import with_pins_of

    reported = set()
    for finding in examine_store(config):
        reported.add(finding.what)
        yield finding
    if "access" not in reported:  # by a running gateway
        yield good("access", f"by the settings, {access_line(config)}")
    for finding in examine_rules(config):
        yield finding
    for problem in await asyncio.to_thread(bridge_warnings, path) if path else ():
        yield doubtful("bridge", problem.cause, problem.remedy)
    async with site_registry(config, identity, path) as registry, AsyncExitStack() as stack:
        reached: list[str] = []
        if (view := registry.network()) is not None:
            if gateway_runs(store := store_url(config)):  # its copy of the directory lists the other relays
                await stack.enter_async_context(with_pins_of(PROG, registry, store))
            reached, about_relays = await network.examine_relays(config, registry, view)
            for finding in about_relays:
                yield finding
        for url in config.relay if view is None else ():
            results = []
            async for finding in examine_relay(url):
                results.append(finding.result)
                yield finding
            if "wrong" not in results:
                reached.append(url)
        if view is None and reached:
            async for finding in network.offer_of_network(reached[0]):
                yield finding
        twin, about_record = await find_record(config, identity, registry)
        if view is not None and twin is not None:
            about_record += network.examine_membership(config, view, sorted(twin.relays))
        for finding in about_record + await examine_owner(config, identity.account, registry):
            yield finding
        if twin is None:
            return
        for url in reached:
            yield await greet_by(url, config, identity, registry)
        if twins:
            store = store_url(config)
            async for finding in ask_twins(twins, config, identity, registry, store if gateway_runs(store) else None):
                yield finding


def _print(finding: "Finding") -> None:
    text = without_wire_prefix(finding.text)
    advice = f"\n{'':22}-> {finding.advice}" if finding.advice else ""
    if not sys.stdout.isatty():
        print(f"{finding.result:9}{finding.what:12} {text}{advice}", flush=True)
        return
    from rich.console import Console
    from rich.text import Text

    line = Text.assemble((f"{finding.result:9}", _COLOURS[finding.result]), f"{finding.what:12} {text}")
    Console().print(line.append(advice, "bold"), soft_wrap=True)
