"""`rmb-peer twin list`: lists all twins on tfchain, or those of one relay."""

import argparse
import json
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING

from rmb_peer.commands.shared.command_line import EXIT_OK
from rmb_peer.commands.twin.common import add_registry_flags, chain_urls, told_failures, twin_fields
from rmb_peer.runtime.display.printable import printable
from rmb_peer.runtime.display.tables import print_table

if TYPE_CHECKING:
    from rmb_peer.protocol.twin import Twin

Advance = Callable[[int, int], None]
"""Progress callback; receives the number of ids read and the total."""


def add_list(parser: argparse.ArgumentParser) -> None:
    """Add the flags of `twin list`."""
    add_registry_flags(parser, relays=False)
    parser.add_argument("--relay", metavar="DOMAIN", help="only twins that list this relay")
    parser.add_argument("--json", action="store_true", help="print one JSON object per line")


def list_twins(arguments: argparse.Namespace) -> int:
    """Run `twin list`: print the twins on tfchain. Return the exit code."""
    return told_failures(lambda: _list(arguments))


async def _list(arguments: argparse.Namespace) -> int:
    from rmb_peer.protocol.errors import BadRequest
    from rmb_peer.registry.opening import open_tfchain
    from rmb_peer.runtime.configuration.relay_values import relay_name

    urls = chain_urls(arguments)
    if not urls:
        raise BadRequest("only tfchain can list its twins: give a node with --substrate wss://HOST")
    relay = None if arguments.relay is None else relay_name(arguments.relay)
    registry = open_tfchain(*urls)
    found: list[Twin] = []
    try:
        with _progress() as advance:
            async for page in registry.pages():
                wanted = [twin for twin in page.twins if relay is None or relay in twin.relays]
                advance(page.done, page.total)
                if arguments.json:
                    for twin in wanted:
                        print(json.dumps(twin_fields(twin)), flush=True)
                else:
                    found += wanted
    finally:
        await registry.close()
    if not arguments.json:
        print_table(("twin", "account", "key", "relays"), [_row(twin) for twin in found], numbers=(0,))
    return EXIT_OK


def _row(twin: "Twin") -> tuple[str, str, str, str]:
    fields = twin_fields(twin)
    key = "plain" if twin.public_key is None else "sealed"
    return str(twin.id), fields["account"], key, printable(" ".join(fields["relays"])) or "none"


@contextmanager
def _progress() -> Iterator[Advance]:
    """Yield a callback that updates a progress bar on standard error; a no-op without a terminal."""
    if not sys.stderr.isatty():
        yield lambda done, total: None
        return
    from rich.console import Console
    from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn, TimeRemainingColumn

    columns = (TextColumn("reading twins"), BarColumn(), MofNCompleteColumn(), TimeRemainingColumn())
    with Progress(*columns, console=Console(stderr=True), transient=True) as bar:
        task = bar.add_task("twins", total=None)
        yield lambda done, total: bar.update(task, completed=done, total=total)
