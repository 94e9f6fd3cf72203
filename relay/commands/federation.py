"""`rmb-relay federation ...`: shows and manages the outboxes of messages queued for other relays.

The command sets a flag in Redis, and the running relay acts on it within a second. It therefore works from any machine
that reaches Redis, whichever process owns the outbox.
"""

import argparse
import asyncio
import sys
import time
from collections.abc import Callable, Sequence
from typing import Any

import orjson

from relay.commands.relay_locator import LOCATOR_HELP, find_relay
from relay.commands.store import add_store_flags, no_store, opened_store
from relay.federation.outbound.health import read_health
from relay.federation.outbound.outbox import Outboxes
from relay.federation.outbound.outbox_records import OutboxFailed, OutboxView
from relay.federation.settings import FederationSettings
from rmb_peer.runtime.configuration.arguments import SuggestingParser
from rmb_peer.runtime.configuration.relay_values import relay_name
from rmb_peer.runtime.configuration.settings import flag_type

EXIT_OK = 0
EXIT_FAILED = 1
EXIT_USAGE = 2

_COLUMNS = ("relay", "waiting", "bytes", "oldest", "state", "next try", "last error")
_NUMBERS = ("waiting", "bytes", "oldest")

_EXAMPLES = f"""\
examples:
  rmb-relay federation list --data /var/lib/rmb-relay
  rmb-relay federation pause relay.example.org --redis redis://10.0.0.5:6379

{LOCATOR_HELP}"""

_HELP = {
    "list": "show the backlog and health of each remote relay",
    "retry": "retry relays immediately, skipping the backoff",
    "pause": "stop sending to relays; new messages are queued, or routed through another relay of the recipient",
    "resume": "resume sending to paused relays",
    "drain": "empty outboxes now: reroute each message through another relay of its recipient, or return an error",
}
_DONE = {"retry": "is retried immediately", "pause": "is paused", "resume": "is resumed", "drain": "is drained"}


def main(argv: Sequence[str]) -> int:
    """Run `rmb-relay federation`.

    Args:
        argv: the arguments after `federation`.

    Returns:
        0 on success, 1 if Redis cannot be used, 2 for a usage error.
    """
    try:
        parser = build_parser()
        flags = parser.parse_args(argv)
        find_relay(parser, flags)
    except SystemExit as ended:  # argparse has printed the reason
        return int(ended.code or 0)
    try:
        return asyncio.run(_run(flags))
    except (OutboxFailed, ValueError) as error:
        sys.stderr.write(f"rmb-relay federation: {no_store(flags, error)}\n")
        return EXIT_FAILED


def build_parser() -> argparse.ArgumentParser:
    """Build the argument parser of `rmb-relay federation` and its actions."""
    parser = SuggestingParser(
        prog="rmb-relay federation",
        description="Show and manage the messages queued for other relays.",
        epilog=_EXAMPLES,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    commands = parser.add_subparsers(dest="command", required=True, metavar="COMMAND")
    for name, text in _HELP.items():
        command = commands.add_parser(name, help=text, description=text[0].upper() + text[1:] + ".")
        if name != "list":
            command.add_argument("relay", nargs="*", type=flag_type(relay_name), help="names of relays")
            command.add_argument("--all", action="store_true", help="all relays in the list")
        add_store_flags(command)
        command.add_argument("--json", action="store_true", help="print only JSON on standard output")
    return parser


async def _run(flags: argparse.Namespace) -> int:
    async with opened_store(flags, writes=flags.command != "list") as client:
        outboxes = Outboxes(client, process="command", entries_max=0, bytes_max=0)
        try:
            return await (_list(flags, outboxes) if flags.command == "list" else _set_flags(flags, outboxes))
        finally:
            await outboxes.close()


async def _set_flags(flags: argparse.Namespace, outboxes: Outboxes) -> int:
    known = await outboxes.names()
    if not flags.relay and not flags.all:
        sys.stderr.write(f"rmb-relay federation {flags.command}: name a relay, or give --all\n")
        return EXIT_USAGE
    unknown = [name for name in flags.relay if name not in known]
    if unknown and flags.command != "pause":  # a relay may be paused before anything is queued for it
        sys.stderr.write(f"rmb-relay federation {flags.command}: no messages are queued for {', '.join(unknown)}\n")
        return EXIT_FAILED
    names = known if flags.all else list(dict.fromkeys(flags.relay))
    orders: dict[str, Callable[[str], Any]] = {
        "retry": lambda name: outboxes.order(name, retry=True),
        "pause": lambda name: outboxes.order(name, paused=True),
        "resume": lambda name: outboxes.order(name, paused=False, retry=True),
        "drain": lambda name: outboxes.order(name, drain=True),
    }
    for name in names:
        await orders[flags.command](name)
    views = await outboxes.look(names)
    if flags.json:
        _write(orjson.dumps({"command": flags.command, "relays": names}).decode())
        return EXIT_OK
    for name, view in zip(names, views, strict=True):
        idle = not view.count or view.owner
        _write(f"{name} {_DONE[flags.command]}" + ("" if idle else ", as soon as a relay runs on this Redis"))
    return EXIT_OK


async def _list(flags: argparse.Namespace, outboxes: Outboxes) -> int:
    names = await outboxes.names()
    rows = [fields_of(name, view, time.time()) for name, view in zip(names, await outboxes.look(names), strict=True)]
    if flags.json:
        _write(orjson.dumps(rows).decode())
    elif sys.stdout.isatty():
        _show_table(rows)
    else:
        for row in ([*_COLUMNS], *(_texts(row) for row in rows)):
            _write("\t".join(row))
    return EXIT_OK


def fields_of(name: str, view: OutboxView, now_s: float) -> dict[str, Any]:
    """Return the JSON fields that describe one remote relay's outbox.

    Args:
        name: the remote relay's name.
        view: the outbox state read from Redis.
        now_s: Unix time in seconds.
    """
    settings = FederationSettings()
    health = read_health(view.health, now_s, settings.retry_s_max)
    return {
        "relay": name,
        "waiting": view.count,
        "bytes": view.size_bytes,
        "oldest_s": round(max(0.0, now_s - view.oldest_at_s), 3) if view.count else None,
        "state": "paused" if view.orders.paused else str(health.state(now_s, settings.open_after)),
        "failures": health.failures,
        "retry_in_s": round(max(0.0, health.retry_at_s - now_s), 3) if health.failures else None,
        "last_error": health.error or None,
        "last_error_at_s": health.failed_at_s or None,
        "process": view.owner or None,
    }


def _texts(row: dict[str, Any]) -> list[str]:
    """Format the state of one remote relay's outbox (`row`) as table cells, replacing control characters."""
    oldest = row["oldest_s"]
    retry = row["retry_in_s"]
    cells = [
        row["relay"],
        str(row["waiting"]),
        str(row["bytes"]),
        "-" if oldest is None else f"{oldest:.0f} s",
        row["state"],
        "-" if retry is None else f"in {retry:.0f} s",
        row["last_error"] or "-",
    ]
    return ["".join(c if c.isprintable() else "?" for c in cell) for cell in cells]


def _show_table(rows: list[dict[str, Any]]) -> None:
    from rich import box
    from rich.console import Console
    from rich.table import Table
    from rich.text import Text

    if not rows:
        _write("no messages are queued for other relays")
        return
    table = Table(box=box.SIMPLE_HEAD)
    for column in _COLUMNS:
        table.add_column(column, justify="right" if column in _NUMBERS else "left")
    for row in rows:
        table.add_row(*map(Text, _texts(row)))
    Console().print(table)


def _write(line: str) -> None:
    sys.stdout.write(line + "\n")
