"""The requests that a cancellation has overtaken, because it takes another list than they do.

A library names its own by their `ref`, and a retry has the uid of its dead letter. Those are *withdrawn*: `Intake`
accepts them as cancelled. Any other request may be meant or may be newer, so it stays, and the outcome says so.
"""

import time
from collections import defaultdict
from collections.abc import Collection, Iterable
from contextlib import suppress
from typing import NamedTuple, Self

from rmb_peer.durable import keys
from rmb_peer.durable.backlog import Call
from rmb_peer.durable.generations import SiteKey, stem_of
from rmb_peer.durable.resending.former_uids import FormerAttempt, former_attempt
from rmb_peer.durable.wire import KEEP_S_MAX
from rmb_peer.queues.codec.messages import MalformedMessage, OutgoingRequest, parse_request
from rmb_peer.queues.database.retrying_store import RetryingStore
from rmb_peer.queues.lists.cancel_input import TooManyRequests, waiting_requests

WITHDRAWN_MAX = 100_000


class Unaccepted(NamedTuple):
    """A durable request without a receipt. `former` is set if it retries a dead letter."""

    reference: str | None
    sites: tuple[int | str, ...]
    group: str | None
    former: FormerAttempt | None


class UnacceptedRequests(NamedTuple):
    """What the input list and the outbox held at one time.

    Attributes:
        by_stem: the requests with a key, by its `stem_of`.
        retried: the uids of the dead letters whose retries they are.
        is_complete: false if there were too many to read.
    """

    by_stem: dict[str, list[Unaccepted]]
    retried: set[str]
    is_complete: bool

    @classmethod
    async def read(cls, store: RetryingStore, stems: Collection[str]) -> Self:
        """Find all retries, and the requests whose keys have these stems."""
        found = cls(defaultdict(list), set(), is_complete=True)
        try:
            async for raw in waiting_requests(store):
                if former := former_attempt(raw):
                    found.retried.add(former.uid)
                with suppress(MalformedMessage):  # the outbound path reports it
                    if stems and (stem := _stem(request := parse_request(raw))) in stems:
                        found.by_stem[stem].append(Unaccepted(request.reference, request.sites, request.group, former))
        except TooManyRequests:
            return found._replace(is_complete=False)
        return found


def withdrawal_names(site_key: SiteKey, names: Iterable[str]) -> list[str]:
    """Return the members of `keys.WITHDRAWN` for these references and uids, with one key at one site."""
    return [f"{destination} {stem_of(site_key.key)} {name}" for name in names for destination in site_key.destinations]


async def withdraw(store: RetryingStore, members: Collection[str]) -> None:
    """Have requests cancelled when they are accepted. The caller must hold the queue's `appending`."""
    now_s = int(time.time())
    await store.call_many(
        [
            ("ZADD", keys.WITHDRAWN, *(word for member in members for word in (now_s, member))),
            ("ZREMRANGEBYRANK", keys.WITHDRAWN, 0, -WITHDRAWN_MAX - 1),
            ("EXPIRE", keys.WITHDRAWN, KEEP_S_MAX),
        ]
    )


async def withdrawn_among(call: Call, members: list[str]) -> set[str]:
    """Return those of the `withdrawal_names` that are withdrawn."""
    scores = await call("ZMSCORE", keys.WITHDRAWN, *members) if members else ()
    return {member for member, score in zip(members, scores, strict=True) if score is not None}


def _stem(request: OutgoingRequest) -> str:
    options = request.durability
    return "" if options is None or options.cancels else stem_of((options.key or options.former_key or "").encode())
