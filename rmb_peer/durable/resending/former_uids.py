"""The sender's memory of the new uid that each retry of a dead letter has got. A program knows only the first uid."""

import re
from typing import NamedTuple

from rmb_peer.durable import keys
from rmb_peer.durable.backlog import Call
from rmb_peer.durable.cancelled_schedules import LIFE_S
from rmb_peer.durable.changes import Change
from rmb_peer.durable.endings import Ending, ending_named
from rmb_peer.queues.codec.cancel_messages import acceptance_json

RETRIES_MAX = 20_000

_RETRIED = re.compile(rb'\{"retried":true,(?:"former_uid":"([\w-]{1,256})","former_ending":"([\w-]{0,32})",)?')
"""How `dead_index.lua` marks a retried letter."""


class FormerAttempt(NamedTuple):
    """The uid and ending of the dead letter that a request retries. They are empty if the letter had none."""

    uid: str
    ending: str


def former_attempt(raw: bytes) -> FormerAttempt | None:
    """Return what an entry of the input list retries; `None` for a new request."""
    return FormerAttempt(*map(bytes.decode, found.groups(b""))) if (found := _RETRIED.match(raw)) else None


class Attempt(NamedTuple):
    """A message or a retry. `unconfirmed` has the uids of its earlier attempts that its site may still run.

    Only a retry has `site` and `command`.
    """

    uid: str
    unconfirmed: tuple[str, ...] = ()
    site: str = ""
    command: str = ""


def place_of(uid: str) -> str:
    """Return the name of a retry's place among the cancellations.

    It is not the uid, because a waiting cancellation by key must still reach the retry of a failed message.
    """
    return f"retry:{uid}"


def note_retry(change: Change, former_uid: str, ending: str, site: int | str, command: str) -> None:
    """Remember that the message of `change` retries a letter with these fields. An unconfirmed one has one site."""
    change.do("note_retry", f"{former_uid} {change.uid} {ending} {site} {command}", RETRIES_MAX, LIFE_S)
    place = place_of(change.uid)
    change.do("mark_place", place, acceptance_json(place), 0)


async def latest_attempts(call: Call, uid: str) -> list[Attempt]:
    """Return the message `uid`, and the last retry of each of its dead letters. It can have one for each site."""
    found = []
    unread = [Attempt(uid)]
    while unread:
        attempt = unread.pop()
        retries = await call("ZRANGE", keys.RETRIES, f"[{attempt.uid} ", f"({attempt.uid}!", "BYLEX")
        if attempt.uid == uid or not retries:
            found.append(attempt)
        for retry in retries:
            former_uid, new_uid, ending, site, command = retry.decode().split(" ", 4)
            unconfirmed = (former_uid,) if ending_named(ending) is Ending.UNCONFIRMED else ()
            unread.append(Attempt(new_uid, attempt.unconfirmed + unconfirmed, site, command))
    return found
