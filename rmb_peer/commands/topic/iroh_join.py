"""`rmb-peer topic join`: forwards messages in both directions between a gateway topic and an iroh-gossip topic.

iroh-gossip is the publish/subscribe protocol of the iroh peer-to-peer library.
"""

import argparse
import asyncio
import os
import signal
import sys
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING

from rmb_peer.commands.shared.command_line import EXIT_OK, add_redis_flag, complain
from rmb_peer.runtime.configuration.setting_values import plain
from rmb_peer.runtime.configuration.settings import path_type
from rmb_peer.runtime.display.printable import printable
from rmb_peer.runtime.files.secret_output import add_output_flag, print_secret, warn_if_readable
from rmb_peer.runtime.network.address import address_text, parse_address
from rmb_peer.runtime.processes.signal_copies import without_copies

if TYPE_CHECKING:
    from rmb_peer.direct.core.addresses import Address
    from rmb_peer.gossip.iroh_topic import IrohSubscription
    from rmb_peer.sdk.topics import Topic

PROG = "rmb-peer topic"

KEY_BYTES = 32

FROM_IROH = "application/octet-stream; from=iroh-gossip"
"""Content type of messages forwarded from iroh. It marks them, so that they are not forwarded back."""

RETRY_S = 1.0
"""Seconds before retrying a failed publish to the gateway."""


def add_join(parser: argparse.ArgumentParser) -> None:
    """Add the flags of `topic join`."""
    parser.add_argument("topic", metavar="TOPIC", nargs="?", help="name of the gateway topic (default: the iroh id)")
    which = parser.add_mutually_exclusive_group(required=True)
    which.add_argument("--iroh", type=key, metavar="ID", help="id of the iroh topic: 64 hexadecimal digits")
    which.add_argument(
        "--ticket", help="ticket with topic id and nodes, as a node prints it; - reads it from standard input"
    )
    parser.add_argument(
        "--peer",
        type=node,
        action="append",
        default=[],
        metavar="ID[@HOST:PORT]",
        help="bootstrap node; repeatable. Without one, other nodes must connect to this one",
    )
    add_output_flag(parser, "this node's ticket")
    parser.add_argument("--direct-listen", default=":0", metavar="[IP]:PORT", help="UDP port (default: any)")
    parser.add_argument("--iroh-relay", action="append", default=[], metavar="URL", help="a self-hosted iroh relay")
    parser.add_argument(
        "--key-file",
        type=path_type,
        metavar="FILE",
        help="file that keeps this node's id across restarts; created if missing",
    )
    parser.add_argument(
        "--alpn", type=alpn, default="/iroh-gossip/1", help="ALPN protocol name, if the swarm uses a custom one"
    )
    add_redis_flag(parser, replicas=True)


def key(text: str) -> bytes:
    """Parse a 32-byte key or topic id from hexadecimal, for argparse."""
    try:
        value = bytes.fromhex(plain(text))
    except ValueError:
        value = b""
    if len(value) != KEY_BYTES:
        raise argparse.ArgumentTypeError(f"{text[:80]!r}: expected {2 * KEY_BYTES} hexadecimal digits")
    return value


def node(text: str) -> tuple[bytes, tuple[str, ...]]:
    """Parse `ID[@HOST:PORT]` into a node id and its addresses, for argparse."""
    identity, _, address = text.partition("@")
    try:
        return key(identity), (address_text(*parse_address(address)),) if address else ()
    except ValueError:
        raise argparse.ArgumentTypeError(f"{address[:80]!r}: expected HOST:PORT after the @") from None


def alpn(text: str) -> bytes:
    """Parse an ALPN protocol name of 1 to 255 bytes, for argparse."""
    if not 1 <= len(name := os.fsencode(text)) <= 255:
        raise argparse.ArgumentTypeError("expected 1 to 255 bytes")
    return name


async def join(arguments: argparse.Namespace) -> int:
    """Run `topic join`: forward messages between a gateway's topic and a topic of the iroh peer-to-peer library.

    It runs until stopped, and returns the exit code.

    Raises:
        CallError, StoreUnavailable: as for `Topic`.
        CannotListen: the package `iroh` is missing, or its socket cannot be bound.
        ValueError: the ticket, a peer or the key file is unusable.
    """
    from rmb_peer.gossip.iroh_topic import join_iroh_topic
    from rmb_peer.sdk.client import Client

    identity, peers = await _swarm(arguments)
    name = arguments.topic or identity.hex()
    seed = _seed(arguments.key_file)

    def report_neighbor(peer: int) -> None:
        _report(f"neighbor {'up' if peer in iroh.neighbors else 'down'}: {peer:064x}")

    async with (
        Client(arguments.redis).topic(name) as topic,
        join_iroh_topic(
            identity,
            peers,
            changed=report_neighbor,
            seed=seed,
            listen=arguments.direct_listen,
            relays=arguments.iroh_relay,
            alpn=arguments.alpn,
        ) as iroh,
        asyncio.TaskGroup() as tasks,
    ):
        carrying = tasks.create_task(carry(topic, iroh))
        with suppress(NotImplementedError):  # Windows
            asyncio.get_running_loop().add_signal_handler(
                signal.SIGTERM, without_copies(signal.SIGTERM, carrying.cancel)
            )
        at = " ".join(f"{iroh.address.key.hex()}@{address}" for address in iroh.address.addresses)
        ticket = f"the ticket in {arguments.output}" if arguments.output else "this ticket:"
        if not arguments.output:
            warn_if_readable("rmb-peer topic")  # first, so that the ticket directly follows its announcement
        _report(f"topic {name!r} joins {identity.hex()}; others can join {at}, or by {ticket}")
        print_secret("rmb-peer topic", iroh.ticket, arguments.output, is_secret=False)
    return EXIT_OK


def _report(text: str) -> None:
    print(text, file=sys.stderr, flush=True)


async def _swarm(arguments: argparse.Namespace) -> tuple[bytes, list["Address"]]:
    """Return the id of the iroh-gossip topic to join, and the addresses of the nodes through which to join it.

    They come from the flags `--iroh`, `--ticket` and `--peer`.
    """
    from rmb_peer.direct.core.addresses import Address
    from rmb_peer.direct.nodes import look_up
    from rmb_peer.gossip.core.tickets import PREFIX
    from rmb_peer.gossip.iroh_topic import read_ticket

    identity = arguments.iroh
    peers = list[Address]()
    if arguments.ticket is not None:
        text = _ticket_from_input() if arguments.ticket == "-" else arguments.ticket
        if PREFIX in text.lower():
            raise ValueError("this ticket is for a topic of gateways: give it to the gateway with --topic-ticket-file")
        identity, peers = read_ticket(text)
    named: dict[bytes, list[str]] = {}
    for node_key, addresses in arguments.peer:
        named.setdefault(node_key, []).extend([found for address in addresses for found in await look_up(address)])
    peers += [Address(node_key, tuple(addresses)) for node_key, addresses in named.items()]
    if peers and not arguments.iroh_relay and not any(peer.addresses for peer in peers):
        relay = next((peer.relay[:200] for peer in peers if peer.relay), "URL")
        raise ValueError(f"no address of a node is known: add --peer ID@HOST:PORT, or --iroh-relay {relay}")
    return identity, peers


def _ticket_from_input() -> str:
    """Read an iroh topic ticket, possibly wrapped over several lines, from standard input.

    Reading stops at a complete ticket or an empty line instead of at end of file, since a pipe may stay open.
    """
    from rmb_peer.gossip.iroh_topic import read_ticket
    from rmb_peer.protocol.pasted import PIECES_MAX

    text = ""
    for _ in range(PIECES_MAX):
        text += (line := sys.stdin.readline())
        with suppress(ValueError):
            read_ticket(text)
            break
        if not line.strip():
            break
    return text


def _seed(file: Path | None) -> bytes:
    """Return the secret key with which this process joins the iroh peer-to-peer network, read from `file`.

    A missing file is created with a random key. If `file` is None, return a random key without saving it.
    """
    from rmb_peer.commands.shared.secret import SECRET_BYTES_MAX, write_secret
    from rmb_peer.runtime.files.text_file import NotText, TooLarge, read_text_file

    if file is None:
        return os.urandom(KEY_BYTES)
    try:
        with suppress(FileExistsError):
            write_secret(file, os.urandom(KEY_BYTES).hex())
        return key(read_text_file(file, SECRET_BYTES_MAX))
    except OSError as error:
        raise ValueError(f"cannot use the key file {file}: {error.strerror}") from None
    except (NotText, TooLarge, argparse.ArgumentTypeError):
        raise ValueError(f"{file} holds no key of {2 * KEY_BYTES} hexadecimal digits: name a new file") from None


async def carry(topic: "Topic", iroh: "IrohSubscription") -> None:
    """Forward messages both ways between a gateway's topic and a topic of the iroh peer-to-peer library, until
    cancelled.
    """
    from rmb_peer.protocol.errors import MessageTooLarge
    from rmb_peer.sdk.errors import RmbSdkError
    from rmb_peer.sdk.payloads import Payload

    async def inwards() -> None:
        while True:
            batch = [Payload(data, FROM_IROH) for data in await iroh.take()]
            if iroh.missed:
                complain(PROG, f"{iroh.missed} messages of iroh-gossip are lost: the gateway did not keep up")
                iroh.missed = 0
            while batch:
                try:
                    await topic.say_all(batch, on_wait=lambda reason: complain(PROG, printable(reason)))
                except RmbSdkError as error:
                    complain(PROG, f"trying again: {printable(str(error))}")
                    await asyncio.sleep(RETRY_S)
                    continue
                batch = []

    async def outwards() -> None:
        async for message in topic:
            if message.missed:
                complain(PROG, f"{len(message.missed)} messages of twin {message.twin} are missing here")
            try:
                if message.schema != FROM_IROH:
                    await iroh.say(message.payload)
            except MessageTooLarge:
                complain(PROG, f"message {message.number} of twin {message.twin} is too large for iroh-gossip")

    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(inwards())
        tasks.create_task(outwards())
