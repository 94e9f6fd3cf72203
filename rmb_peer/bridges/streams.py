"""The NATS side of a bridge: publications and subscriptions start and stop with the settings."""

import asyncio
import time
from collections.abc import Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, NamedTuple

from rmb_peer.bridges.authors import Authors
from rmb_peer.bridges.carrier import Carrier
from rmb_peer.bridges.core.questions import MESSAGES
from rmb_peer.bridges.core.subjects import overlap
from rmb_peer.bridges.following import Follower, Subscription
from rmb_peer.bridges.nats.connection import NatsConnection
from rmb_peer.bridges.nats.target import Target
from rmb_peer.bridges.positions import Positions
from rmb_peer.bridges.restarts import keep_running
from rmb_peer.bridges.serving import MessageServer
from rmb_peer.bridges.settings import BridgeSettings, Wanted
from rmb_peer.protocol.errors import BadRequest
from rmb_peer.runtime.tasks import end_tasks

if TYPE_CHECKING:
    from nacl.signing import SigningKey


class _Entry(NamedTuple):
    """A subscription, and the filters of others to the same author that store what matches both."""

    wanted: Wanted
    left_to_others: tuple[str, ...]

    @classmethod
    def of(cls, wanted: Wanted, all_wanted: Sequence[Wanted]) -> "_Entry":
        """The first in alphabetical order takes what several want."""
        subjects = {one.subject for one in all_wanted if one.source == wanted.source and one.subject < wanted.subject}
        return cls(wanted, tuple(sorted(one for one in subjects if overlap(one, wanted.subject))))


@dataclass
class _Following:
    """A subscription and what works for it."""

    entry: _Entry
    task: "asyncio.Task[None] | None" = None
    follower: Follower | None = None
    last_error: str = "not asked yet"


class Streams:
    """All stream publications and subscriptions of a bridge."""

    commands = (MESSAGES,)

    def __init__(
        self,
        settings: BridgeSettings,
        key: "SigningKey",
        nats: NatsConnection,
        carrier: Carrier,
        authors: Authors,
        positions: Positions,
    ) -> None:
        self._settings = settings
        self._nats, self._carrier, self._authors, self._positions = nats, carrier, authors, positions
        self._server = MessageServer(settings.network, key, nats, settings.publish)
        self._following: dict[_Entry, _Following] = {}

    @property
    def counts(self) -> dict[str, int]:
        """Messages sent and requests rejected."""
        return self._server.counts

    def carried(self) -> int:
        """Return how many messages were sent or stored."""
        return self._server.counts["messages sent"] + sum(one.counts["stored"] for one in self._server.followers)

    async def apply(self, settings: BridgeSettings, tasks: asyncio.TaskGroup) -> None:
        """Start and stop subscriptions and publications to match the settings."""
        self._settings = settings
        wanted = {_Entry.of(one, settings.subscribe) for one in settings.subscribe}
        for gone in self._following.keys() - wanted:
            following = self._following.pop(gone)
            if following.task is not None:
                await end_tasks([following.task])
        for new in wanted - self._following.keys():
            following = self._following[new] = _Following(new)
            following.task = tasks.create_task(self._follow(following))
        self._serve()

    async def answer(self, peer: int, command: str, payload: bytes) -> bytes:
        """Respond to a peer's request for one of `commands`."""
        return await self._server.answer(peer, payload)

    async def execute(self, request: dict[str, Any]) -> dict[str, Any]:
        """Execute an operator command; see `control.Handler`."""
        raise BadRequest(f"unknown command {request['command']!r}")

    async def close(self) -> None:
        """Stop all subscriptions and release the consumers."""
        await end_tasks(one.task for one in self._following.values() if one.task is not None)
        await self._server.close()

    def _serve(self) -> None:
        self._server.publications = self._settings.publish
        self._server.followers = tuple(one.follower for one in self._following.values() if one.follower is not None)

    async def _follow(self, following: _Following) -> None:
        wanted, left_to_others = following.entry

        def waits(why: str) -> None:
            following.follower, following.last_error = None, why
            self._serve()

        async def run(author: bytes, peers: tuple[int, ...]) -> None:
            subscription = Subscription(author, (*peers, *wanted.also), wanted.subject, wanted.readers, left_to_others)
            following.follower = Follower(
                self._settings.network, subscription, self._carrier.ask, Target(self._nats), self._positions, time.time
            )
            self._serve()
            await following.follower.run()

        await keep_running(lambda: self._authors.follow(wanted.author, wanted.twin, waits, run), waits)

    def status(self, now_s: float) -> dict[str, list[dict[str, Any]]]:
        """Return each publication and subscription with its position, lag and last error."""
        return {
            "published": [
                {
                    "subject": one.subject,
                    "stream": one.stream,
                    "readers": "everybody" if one.readers is None else sorted(one.readers),
                    "last_error": self._server.last_errors.get(one.stream, self._nats.last_error),
                }
                for one in self._settings.publish
            ],
            "subscribed": [self._status_of(one, now_s) for one in self._following.values()],
        }

    def _status_of(self, following: _Following, now_s: float) -> dict[str, Any]:
        follower, wanted = following.follower, following.entry.wanted
        last_s = 0.0 if follower is None else follower.last_message_s
        pending = 0 if follower is None else sum(follower.pending.values())
        return {
            "source": wanted.source,
            "subject": wanted.subject,
            "stream": wanted.stream,
            "direct_link": self._direct_link(follower),
            "positions": {} if follower is None else {name: at.sequence for name, at in follower.streams.items()},
            "behind_messages": pending,
            "behind_s": round(now_s - follower.last_written_s, 1) if follower and pending and last_s else 0.0,
            "last_message_s_ago": round(now_s - last_s, 1) if last_s else None,
            "last_error": following.last_error if follower is None else follower.last_error,
            "counts": {} if follower is None else dict(follower.counts),
            "skipped": {"total": 0, "latest": []} if follower is None else follower.skipped(),
        }

    def _direct_link(self, follower: Follower | None) -> dict[str, Any] | None:
        """Whether there is one to the author, and why not; nothing when none is wanted."""
        links = self._carrier.links
        if links is None or follower is None:
            return None
        return links.state(follower.subscription.twins[0])._asdict()
