"""The checks that decide whether a subscriber uses a response with a stream's messages.

They differ between the stream's publisher (its author) and a mirror: only the author can move the position.
`peer` is the responding bridge's name, for error messages. `cursor` is the position that the last response ended at.
"""

from dataclasses import replace
from typing import Literal

from rmb_peer.bridges.core.errors import BadRecord
from rmb_peer.bridges.core.positions import Position, Step, VerifiedResponse, step
from rmb_peer.bridges.core.requests import NUMBER_MAX, Reply
from rmb_peer.protocol.releases import UPGRADE

Action = Literal["read", "move", "restart"]
"""What follows a response: verify and store it; continue from the position that it names; or repeat the request."""


def named_position(reply: Reply, peer: str) -> Position:
    """Return the position at which a response ends, or raise `BadRecord` if it is out of range."""
    _check_number(max(reply.incarnation_ns, reply.through), peer)
    return Position(reply.incarnation_ns, reply.through, reply.through_time_ns)


def action_for(reply: Reply, cursor: Position, peer: str, *, is_first: bool, starts_at_all: bool) -> Action:
    """Decide what to do with an author's response whose signatures are not verified yet.

    `is_first` is set for the response to the first request of a pipeline. `starts_at_all` is false while the author has
    yet to name the position that the subscription's `start` stands for.

    Raises:
        BadRecord: the response cannot belong to the request.
    """
    _check_number(max(reply.incarnation_ns, reply.through), peer)
    if reply.moved:
        return "move" if is_first else "restart"  # later requests name a position that is not stored yet
    if not starts_at_all:
        raise BadRecord(f"{peer} has ignored `start`: {UPGRADE}")
    if is_first and reply.after > cursor.sequence:
        raise BadRecord(f"{peer} responded from sequence {reply.after}, not {cursor.sequence}")
    if not is_first and reply.through_time_ns and reply.after != cursor.sequence:
        return "restart"  # the author validated an earlier position than the current one
    return "read"


def checked_step(cursor: Position, response: VerifiedResponse, peer: str, stream: str) -> Step | None:
    """Return the `step` of a verified response; `None` if the request must be repeated.

    Raises:
        BadRecord: the response is from before the stream was recreated, or has too large a sequence.
    """
    if response.incarnation_ns < cursor.incarnation_ns:
        raise BadRecord(f"{peer} has an older stream {stream} than the one that was read before")
    made = step(cursor, response)
    if made is not None:
        _check_number(made.end.sequence, peer)
    return made


def mirrored_step(cursor: Position, response: VerifiedResponse, peer: str) -> Step:
    """Return the step of a response with a bookmark. Its records ascend, but may precede `cursor`, which stays.

    Raises:
        BadRecord: the records are of several incarnations, or have too large a sequence.
    """
    _check_number(max(response.incarnation_ns, response.through), peer)
    if (made := checked_step(Position(), replace(response, after=0), peer, "")) is None:
        raise BadRecord(f"{peer} sent records of another incarnation than it named")
    return Step(cursor, made.records, cursor)


def _check_number(number: int, peer: str) -> None:
    if number > NUMBER_MAX:
        raise BadRecord(f"{peer} sent a sequence or incarnation above {NUMBER_MAX}")
