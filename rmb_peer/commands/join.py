"""`rmb-peer join`: accepts an invitation to a relay, and creates the files and twin that a gateway needs.

The command is idempotent: existing files are kept, so running it again resumes a failed attempt.
"""

import argparse
import json
import os
import shlex
import socket
import sys
from pathlib import Path
from typing import TYPE_CHECKING

from rmb_peer.commands.shared.command_line import (
    EXIT_FAILED,
    EXIT_OK,
    EXIT_TIMEOUT,
    EXIT_USAGE,
    complain,
    make_parser,
    print_fields,
)
from rmb_peer.commands.shared.file_kinds import is_relay_ticket
from rmb_peer.commands.shared.payload_text import printable
from rmb_peer.protocol.errors import BadRequest, LocalError
from rmb_peer.runtime.output_files import check_output, for_directory_owner, replacing
from rmb_peer.runtime.setting_values import plain, several
from rmb_peer.runtime.settings import path_type

if TYPE_CHECKING:
    from rmb_peer.protocol.invitation import Invitation

PROG = "rmb-peer join"

CONFIG, MNEMONIC, TICKET, STORE = "gateway.toml", "me.mnemonic", "ticket", "store"
"""Names in a gateway's directory: its configuration, mnemonic and relay ticket files, and its data directory."""

SYSTEMD = Path("/run/systemd/system")
"""A directory that exists only if systemd runs the machine (sd_booted(3))."""

REDIS_PORT = 6379
"""Redis's default port. If it is in use on localhost, `join` assumes that a Redis server runs there."""

INPUT_CHARS_MAX = 64 * 1024
"""Maximum number of characters accepted when the invitation is read from standard input.

An invitation is far shorter, even with line breaks.
"""

_EPILOG = f"""\
examples:
  rmb-peer join rmbjoin2Vh…                       the invitation from the relay's operator
  rmb-peer join rmbjoin2Vh… --folder /etc/rmb --redis redis://localhost:6379/1
  pbpaste | rmb-peer join -                       from standard input

Creates a directory with {CONFIG}, {MNEMONIC} and, if the relay needs one, a {TICKET}; registers a twin, connects to the
relay, and sends a message to itself. Then start the gateway with the command that it prints.

{MNEMONIC} is your identity: keep a copy in a safe place.

exit codes:
  {EXIT_OK}  success: the test message was delivered
  {EXIT_FAILED}  the relay denied access, or the files cannot be written
  {EXIT_USAGE}  the invitation is invalid, or the directory belongs to another gateway
  {EXIT_TIMEOUT}  the relay does not respond
"""


class _OtherRelay(Exception):
    """The server at the invitation's URL does not have the invitation's relay key."""


def build_parser() -> argparse.ArgumentParser:
    """Build the argument parser of `rmb-peer join`."""
    parser = make_parser(PROG, "Accept an invitation to a relay and set up a gateway for it.", _EPILOG)
    parser.add_argument("invitation", nargs="+", metavar="TEXT", help="the invitation; - reads it from standard input")
    parser.add_argument(
        "--folder",
        type=path_type,
        default=Path("rmb-gateway"),
        metavar="DIR",
        help="directory for the gateway's files (default ./%(default)s)",
    )
    parser.add_argument(
        "-r",
        "--redis",
        metavar="URL",
        help="Redis that your programs use (default: the one on port 6379, else embedded)",
    )
    parser.add_argument("--json", action="store_true", help="print one JSON object")
    return parser


def main(argv: list[str]) -> int:
    """Run `rmb-peer join` and return its exit code; the help lists the codes."""
    arguments = build_parser().parse_args(argv)

    import asyncio
    import logging

    from rmb_peer.protocol.invitation import read_invitation
    from rmb_peer.registry.base import RegistryUnavailable
    from rmb_peer.sdk.errors import RelayUnavailable

    logging.getLogger("rmb").setLevel(logging.ERROR)  # errors are reported below
    folder = arguments.folder.absolute()
    try:
        invitation = read_invitation(_read_input() if arguments.invitation == ["-"] else " ".join(arguments.invitation))
        check_invitation(invitation)
        asyncio.run(_check_relay(invitation))
        _prepare_identity(folder, invitation, arguments.redis)
        twin, took_s = asyncio.run(_connect(folder, invitation))
        config = prepare(folder, invitation, arguments.redis)  # only now: a rejected ticket must not replace a good one
        registry = _configured_registry(config)
    except BadRequest as error:
        complain(PROG, printable(str(error)))
        return EXIT_USAGE
    except OSError as error:
        complain(PROG, f"cannot write {error.filename or folder}: {error.strerror}")
        return EXIT_FAILED
    except RegistryUnavailable as error:
        complain(PROG, f"the relay does not respond: {printable(error.detail).rstrip('.')}. Try again later")
        return EXIT_TIMEOUT
    except (LocalError, RelayUnavailable, _OtherRelay) as error:
        complain(PROG, printable(str(error)))
        return EXIT_FAILED
    start = f"rmb-peer --config {shlex.quote(str(config))}"
    if arguments.json:
        result = {"twin": twin, "relay": invitation.relay, "registry": registry, "config": str(config), "start": start}
        print(json.dumps(result))
        return EXIT_OK
    print_fields(
        {
            "your twin": str(twin),
            "relay": f"{printable(invitation.relay)}; round trip {took_s * 1000:.0f} ms",
            "registry": f"{printable(', '.join(registry)) or 'chosen by the relay'}; it is trusted for each twin's key",
            "your identity": f"{folder / MNEMONIC}: keep a copy in a safe place",
            "start your gateway": start,
            "or run it by systemd": start.replace("rmb-peer", "rmb-peer service install", 1),
        }
    )
    return offer_service(config)


def offer_service(config: Path) -> int:
    """On a terminal, offer to install the gateway as a systemd service, and do so if accepted. Return the exit code."""
    if not (SYSTEMD.exists() and sys.stdin.isatty() and sys.stdout.isatty()):
        return EXIT_OK
    try:
        answer = input("\nStart it as a systemd service, now and at every boot? [y/N] ")
    except EOFError:
        return EXIT_OK
    if answer.strip().lower() not in ("y", "yes"):
        return EXIT_OK
    from rmb_peer.commands import service

    return service.main(["install", "--config", str(config)])


def check_invitation(invitation: "Invitation") -> None:
    """Validate the URLs and the ticket in an invitation.

    They must be safe to write into the gateway's files, and a registry must be an HTTP(S) URL or tfchain nodes.

    Raises:
        BadRequest: a value is unusable. The message never includes the ticket.
    """
    from rmb_peer.registry.tfchain.urls import check_node_urls
    from rmb_peer.registry.urls import parse_registry_url
    from rmb_peer.transport.tickets import check_ticket

    try:
        for url in (invitation.relay, *invitation.registry):
            if not url.isprintable() or " " in url or several(url) != (url,):
                raise BadRequest("a URL contains control characters, spaces or list separators")
        if all(url.startswith(("ws://", "wss://")) for url in invitation.registry):
            if invitation.registry:
                check_node_urls(invitation.registry)
        elif len(invitation.registry) == 1 and invitation.registry[0].lower().startswith(("http://", "https://")):
            parse_registry_url(invitation.registry[0])
        else:
            raise BadRequest("its registry must be one http(s):// URL, or ws(s):// URLs of tfchain nodes")
        ticket = invitation.ticket
        if ticket is not None and (plain(check_ticket(ticket)) != ticket or " " in ticket or "#" in ticket):
            raise BadRequest("its ticket contains spaces, quotes or #")
    except BadRequest as error:
        raise BadRequest(f"the invitation cannot be used ({error}): ask for another one") from None


def prepare(folder: Path, invitation: "Invitation", redis: str | None) -> Path:
    """Set up a gateway's directory from an invitation, and return the path of its configuration file.

    The mnemonic and configuration are created only if missing; the ticket file is overwritten. All get mode 600.

    Raises:
        BadRequest: the invitation is unusable, or the directory has the configuration of another gateway.
        OSError: a file cannot be written.
    """
    check_invitation(invitation)
    _prepare_identity(folder, invitation, redis)
    config = folder / CONFIG
    if invitation.ticket is not None:
        _replace(folder / TICKET, invitation.ticket + "\n")
    if not config.exists():
        _replace(config, config_text(folder, invitation, redis or _redis_of_this_machine()))
    return config


def _prepare_identity(folder: Path, invitation: "Invitation", redis: str | None) -> None:
    """Check that `folder` is not set up for another relay, then create it and its mnemonic file if missing.

    The mnemonic must be on disk before a twin is registered for it.
    """
    from rmb_peer.commands.shared.secret import write_secret
    from rmb_peer.protocol.secret import mnemonic_of
    from rmb_peer.runtime.relay_values import relay_url

    config = folder / CONFIG
    if config.exists():
        from rmb_peer.gateway.config import config_of, read_config_file

        if config_of([(str(config), read_config_file(config))]).relay != (relay_url(invitation.relay),):
            raise BadRequest(
                f"{config} is for a gateway on another relay: give a new directory with --folder, or add "
                f"{invitation.relay} to `relay` in that file"
            )
    else:
        _toml([str(folder), redis or ""])  # fail before anything is created
    if invitation.ticket is not None:
        check_output(folder / TICKET, "the ticket of one relay", is_relay_ticket)
    with for_directory_owner(folder):
        folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        if not (folder / MNEMONIC).exists():
            write_secret(folder / MNEMONIC, mnemonic_of(os.urandom(16)))


def _replace(path: Path, text: str) -> None:
    """Write a file atomically, with mode 600."""
    with for_directory_owner(path.parent), replacing(path) as part:
        part.write_text(text, encoding="utf-8")


def config_text(folder: Path, invitation: "Invitation", redis: str) -> str:
    """Return the TOML configuration of a gateway for an invitation.

    Raises:
        BadRequest: a value is not UTF-8.
    """
    settings: dict[str, str | list[str]] = {
        "mnemonic-file": str(folder / MNEMONIC),
        "relay": [invitation.relay],
        "redis": redis,
    }
    if invitation.ticket is not None:
        settings["relay-ticket-file"] = str(folder / TICKET)
    if redis.startswith("embedded"):
        settings["data"] = str(folder / STORE)
    if invitation.registry:
        on_chain = invitation.registry[0].startswith(("ws://", "wss://"))
        settings |= {"substrate": list(invitation.registry)} if on_chain else {"registry": invitation.registry[0]}
    lines = [f"{name} = {_toml(value)}\n" for name, value in settings.items()]
    return "# made by `rmb-peer join`; `rmb-peer --help` lists all settings\n" + "".join(lines)


def _toml(value: str | list[str]) -> str:
    """Encode a string or a list of strings as a TOML value.

    The JSON encoding is used, with DEL escaped as TOML requires. Text that is not valid UTF-8 raises `BadRequest`.
    """
    text = json.dumps(value, ensure_ascii=False).replace("\x7f", "\\u007f")
    if any("\ud800" <= char <= "\udfff" for char in text):
        raise BadRequest(f"--folder and --redis must be valid UTF-8 to be written to {CONFIG}")
    return text


def _configured_registry(config: Path) -> list[str]:
    """Return the registry URLs in the gateway's configuration file.

    They may differ from those in the invitation, because `join` does not overwrite an existing file.
    """
    from rmb_peer.gateway.config import read_config_file

    settings = read_config_file(config)
    return list(several(settings.get("substrate") or settings.get("registry") or ()))


def _read_input() -> str:
    try:
        text = sys.stdin.read(INPUT_CHARS_MAX + 1)
    except UnicodeDecodeError:
        raise BadRequest("standard input is not text: expected an invitation") from None
    if len(text) > INPUT_CHARS_MAX:
        raise BadRequest(f"standard input is longer than {INPUT_CHARS_MAX} characters: expected an invitation only")
    return text


def _redis_of_this_machine() -> str:
    """Return the gateway's Redis setting: the localhost URL if Redis's default port is in use, else `embedded`.

    `embedded` makes the gateway run its own server.
    """
    with socket.socket() as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind(("127.0.0.1", REDIS_PORT))
        except OSError:
            return f"redis://localhost:{REDIS_PORT}"
    return "embedded"


async def _check_relay(invitation: "Invitation") -> None:
    from rmb_peer.commands.shared.relay_facts import ask_relay, facts_of

    shown = facts_of(await ask_relay(invitation.relay)).get("relay_key")
    if shown != invitation.relay_key.hex():
        raise _OtherRelay(
            f"{invitation.relay} is not the relay of this invitation: it has another key. Contact the sender"
        )


async def _connect(folder: Path, invitation: "Invitation") -> tuple[int, float]:
    """Connect to the invitation's relay with the mnemonic in `folder`, and send a test message to this twin itself.

    The twin is registered first if needed. Return the twin id and the message's round-trip time in seconds.
    """
    from rmb_peer.commands.shared.relay_facts import greet_ourselves
    from rmb_peer.commands.shared.secret import read_secret
    from rmb_peer.sdk.direct import DirectClient

    client = DirectClient(
        read_secret(None, folder / MNEMONIC),
        [invitation.relay],
        registry=next(iter(invitation.registry), None),
        register=not any(url.startswith(("ws://", "wss://")) for url in invitation.registry),  # tfchain charges a fee
        ticket=invitation.ticket,
    )
    async with client:
        assert client.twin is not None
        return client.twin.id, await greet_ourselves(client)
