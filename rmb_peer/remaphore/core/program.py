"""The arguments and environment of the user's program that remaphore runs for each received message.

See spec remaphore 12.
"""

from collections.abc import Sequence

from rmb_peer.protocol import base58
from rmb_peer.remaphore.core.durations import NS_PER_S
from rmb_peer.remaphore.core.text import without_controls
from rmb_peer.remaphore.core.wire import Message


def arguments(command: Sequence[bytes], message: Message) -> list[bytes]:
    """Return the argv to run for a received message: `command`, then the message's verb (its type) and payload."""
    return [*command, message.verb, message.payload]


def environment(message: Message, matched_name: bytes | None) -> dict[bytes, bytes]:
    """Return the environment for the command that `remaphore` runs when it receives a message.

    It has only `REMAPHORE_*` variables, with the message's sender, verb (its type), time, uuid and payload.
    `matched_name`, if given, is the receiver's name that matched the message's destination. Nothing is inherited.
    """
    whole_s = abs(message.time_ns) // NS_PER_S  # truncated toward zero, not floored
    variables = {
        b"REMAPHORE_SENDER": base58.encode(message.sender).encode(),
        b"REMAPHORE_VERB": message.verb,
        b"REMAPHORE_TIME": b"%d" % (whole_s if message.time_ns >= 0 else -whole_s),
        b"REMAPHORE_UUID": message.uuid.hex().encode(),
        b"REMAPHORE_MSG": message.payload,
    }
    if matched_name is not None:
        variables[b"REMAPHORE_DESTMATCH"] = matched_name
    return variables


def log_line(exit_code: int, argv: Sequence[bytes]) -> bytes:
    """Return the log line `Exec (EXIT_CODE): 'COMMAND'` for a finished command (spec remaphore 16).

    Control characters in the command are escaped.
    """
    return b"Exec (%d): '%s'" % (exit_code, without_controls(b" ".join(argv)))
