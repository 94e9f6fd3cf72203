"""The arguments TWIN, COMMAND and DATA of `rmb-peer call` and `rmb-peer send`."""

import argparse
import sys
from pathlib import Path

from rmb_peer.commands.shared.command_line import add_redis_flag

SCHEMA_HELP = "content type of DATA (default: application/json when it is JSON or empty, else application/octet-stream)"

DATA_BYTES_MAX = 16 * 2**20
"""Maximum payload size that the commands accept. It equals the maximum frame size between gateways (spec rmb 2.2).

The envelope also takes space in the frame, so a payload just below this limit may not fit. The gateway reports that
error.
"""

DESTINATIONS_MAX = 1000
"""Maximum number of destination twins in one `rmb-peer call`, which is not meant for broadcasts."""

_TWIN_ID_MAX = 2**32 - 1  # u32 (spec rmb 1)


def add_request_arguments(parser: argparse.ArgumentParser, twin_help: str, command_help: str, tag_help: str) -> None:
    """Add TWIN, COMMAND, DATA, `--tag`, `--schema`, and the flags that select the gateway's Redis."""
    parser.add_argument("twin", metavar="TWIN", type=sites_or_group, help=twin_help)
    parser.add_argument("command", metavar="COMMAND", type=command_name, help=command_help)
    parser.add_argument("data", metavar="DATA", nargs="?", help="payload, - for standard input, @FILE for a file")
    parser.add_argument("--tag", metavar="TEXT", help=tag_help)
    parser.add_argument("--schema", metavar="TYPE", help=SCHEMA_HELP)
    add_redis_flag(parser, replicas=True)


def read_data(data: str | None) -> bytes:
    """Return the payload that DATA stands for: the text itself, standard input for `-`, or a file for `@FILE`.

    Raises:
        OSError, ValueError: the file cannot be read, or the payload is too large.
    """
    if data is None:
        return b""
    if data == "-":
        payload = sys.stdin.buffer.read(DATA_BYTES_MAX + 1)
    elif data.startswith("@"):
        with Path(data[1:]).open("rb") as file:
            payload = file.read(DATA_BYTES_MAX + 1)
    else:
        payload = data.encode(errors="surrogateescape")  # the bytes as the shell passed them
    if len(payload) > DATA_BYTES_MAX:
        raise ValueError(
            f"it is longer than {DATA_BYTES_MAX} bytes, the maximum message size. Send it with `rmb-peer send --file`, "
            "upload it to an HTTP service through `rmb-peer proxy`, or let the receiver fetch it with "
            "`rmb-peer call --stream`"
        )
    return payload


def sites_or_group(text: str) -> list[int | str]:
    """Parse one group such as `@shops`, or else `destinations`."""
    from rmb_peer.protocol.groups import is_marked_group

    return [text] if is_marked_group(text) else destinations(text)


def served_command(text: str) -> str:
    """Parse a command that a service can have."""
    from rmb_peer.sdk.handling import check_service_command

    try:
        check_service_command(text)
    except ValueError as error:
        raise argparse.ArgumentTypeError(str(error)) from None
    return text


def idempotency_key(text: str) -> str:
    """Parse the key of a durable message."""
    from rmb_peer.queues.codec.durable_fields import KEY_BYTES_MAX, is_key

    if text.encode(errors="replace").decode() != text:
        raise argparse.ArgumentTypeError("it is not UTF-8: convert it, as with `iconv -f latin1`")
    if not is_key(text):
        raise argparse.ArgumentTypeError(f"expected 1 to {KEY_BYTES_MAX} bytes of UTF-8")
    return text


def destinations(text: str) -> list[int | str]:
    """Parse site names and twin ids, separated by commas."""
    from rmb_peer.protocol.site_names import is_site_label, names_a_site

    twins: list[int | str] = []
    for part in text.split(","):
        if names_a_site(part):
            twin: int | str = part
        elif is_site_label(part):
            raise argparse.ArgumentTypeError(f"an id needs no partner: write {part.partition('@')[0]} for {part}")
        elif not (part.isascii() and part.isdigit()) or len(part) > 10 or not 1 <= int(part) <= _TWIN_ID_MAX:
            raise argparse.ArgumentTypeError(
                f"invalid twin id {part[:20]!r}: expected numbers from 1 to {_TWIN_ID_MAX}, or site names in lower case"
            )
        else:
            twin = int(part)
        if twin not in twins:
            twins.append(twin)
    if len(twins) > DESTINATIONS_MAX:
        raise argparse.ArgumentTypeError(f"{len(twins)} destinations, at most {DESTINATIONS_MAX} in one call")
    return twins


def command_name(text: str) -> str:
    """Validate and return a command name."""
    from rmb_peer.protocol.errors import CommandRefused
    from rmb_peer.protocol.names import check_command

    try:
        check_command(text)
    except CommandRefused as error:
        raise argparse.ArgumentTypeError(str(error)) from None
    return text
