"""`rmb-peer bridge rewind` and `skip`: change where a subscription continues in its source NATS stream.

`rewind` moves it to another point in the stream. `skip` moves it past a message that blocks it. Both commands are sent
to the running bridge, which executes them. So is a `confirm` for the keys of a KV bucket or object store.
"""

import argparse
import asyncio
import json
from pathlib import Path

from rmb_peer.commands.shared.command_line import EXIT_OK
from rmb_peer.runtime.display.printable import printable

FLAGS = {
    "rewind": ("subject", "stream", "source", "lost", "to"),
    "skip": ("subject", "stream", "source", "lost", "sequence"),
}
"""The names of the flags that `bridge rewind` and `bridge skip` send to the running bridge, by subcommand."""

_SELECTORS = ("subject", "stream", "source")


def is_for_stream(arguments: argparse.Namespace) -> bool:
    """Return whether `send` executes this command. A `confirm` that selects no stream is for the S3 buckets."""
    selects = not arguments.bucket and any(getattr(arguments, name) for name in _SELECTORS)
    return arguments.what in FLAGS or (arguments.what == "confirm" and selects)


def add_flags(parser: argparse.ArgumentParser) -> None:
    """Add the flags with which bridge commands select a subscription, a position in its stream, or a bucket."""
    add = parser.add_argument_group("rewind, skip, and confirm for KV keys").add_argument
    add("--subject", metavar="FILTER", help="the subscription's subject filter; needed if there are several")
    add("--source", metavar="TWIN|KEY", help="the publisher's site name, id or key; needed if several have that filter")
    add("--stream", metavar="NAME", help="the publisher's stream; needed if the subscription reads several")
    add("--lost", action="store_true", help="every stream whose target has lost messages, as after a hub's restore")
    add("--to", metavar="START", help="rewind: all, new, a sequence, or a time such as 2026-03-01T08:00:00Z")
    add("--sequence", type=int, metavar="N", help="skip: the message to skip (default: the one that blocks)")
    add = parser.add_argument_group("buckets").add_argument
    add(
        "--bucket",
        metavar="NAME",
        help="only the subscriptions with this remote or local bucket; confirm also takes --source",
    )


def send(data: Path, arguments: argparse.Namespace) -> int:
    """Send a command for a NATS stream to the bridge that runs with the data directory `data`.

    Print the bridge's response and return the exit code.

    Raises:
        LocalError: no bridge runs, or it rejected the command.
    """
    from rmb_peer.bridges.control import send_command

    flags = {name: getattr(arguments, name) for name in FLAGS.get(arguments.what, _SELECTORS)}
    if arguments.what == "confirm":  # a comparison takes as long as its bucket needs
        response = asyncio.run(send_command(data, {"command": "confirm-keys"} | flags, timeout_s=None))
    else:
        response = asyncio.run(send_command(data, {"command": arguments.what} | flags))
    print(json.dumps(response) if arguments.json else printable(response["message"]))
    return EXIT_OK
