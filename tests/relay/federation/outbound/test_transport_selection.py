"""Which way to another relay is taken."""

import time
from collections.abc import Sequence
from typing import Any

import orjson
import pytest

from relay.federation.address_policy import AddressPolicy
from relay.federation.expected_responses import ExpectedResponses
from relay.federation.identity import RelayIdentity
from relay.federation.outbound.link_transport import LinkRefused
from relay.federation.outbound.post_transport import open_session
from relay.federation.outbound.transport import Accepted, PostResult, QueuedEnvelope, Rejected, RelayTransport, TryAgain
from relay.federation.outbound.transport_selection import (
    POSTS_S,
    UNKNOWN_S,
    Card,
    LinkOrPosts,
    RelayTransportFactory,
    offers_link,
)
from relay.federation.resolver import CheckedResolver
from relay.federation.settings import FederationSettings
from tests.support.far_relay import far_relay
from tests.support.federation import queued
from tests.support.ports import CLOSED
from tests.support.rmb_rs_relay import rmb_rs_relay

BATCH = [QueuedEnvelope("1", b"", 2**40)]
OWN_KEY = "abcd"
LINK: Card = {"protocols": ["rmb.1", "rmb.2"], "federation": {"link": True}}
NO_LINK: Card = {"relay_key": "abce"}


class Recorder(RelayTransport):
    """Takes everything, or refuses to.

    Attributes:
        batches: how many came.
        closed: how often it was closed.
        refusing, refusing_for_now: whether it says that there is no link, and only for now.
    """

    def __init__(self) -> None:
        self.batches = 0
        self.closed = 0
        self.refusing = False
        self.refusing_for_now = False

    async def deliver(self, batch: Sequence[QueuedEnvelope]) -> Sequence[PostResult]:
        if self.refusing:
            raise LinkRefused("no", for_now=self.refusing_for_now)
        self.batches += 1
        return [Accepted()] * len(batch)

    async def close(self) -> None:
        self.closed += 1


class Scene:
    """A speaker with two ways, and time.

    Attributes:
        card: what the relay publishes; `None` when it does not answer.
        asked: how often it was asked.
    """

    def __init__(self, card: Card | None) -> None:
        self.card = card
        self.asked = 0
        self.now_s = 1000.0
        self.link, self.posts = Recorder(), Recorder()
        self.speaker = LinkOrPosts("far.test", self.link, self.posts, self.ask, OWN_KEY, lambda: self.now_s)

    async def ask(self) -> Card | None:
        self.asked += 1
        return self.card

    async def way(self, pause_s: float = 0.0) -> str:
        """Which one a batch takes after a while."""
        self.now_s += pause_s
        before = self.link.batches
        assert await self.speaker.deliver(BATCH) == [Accepted()]
        return "link" if self.link.batches > before else "posts"


async def test_the_link_is_preferred() -> None:
    """Once offered, nothing is asked again."""
    scene = Scene(LINK)
    assert [await scene.way(), await scene.way(2 * POSTS_S)] == ["link", "link"]
    assert scene.asked == 1


async def test_no_link_is_offered() -> None:
    """Posts; it is asked again after a while."""
    scene = Scene(NO_LINK)
    assert [await scene.way(), await scene.way(POSTS_S - 1)] == ["posts", "posts"]
    assert scene.asked == 1
    scene.card = LINK
    assert await scene.way(1) == "link"


async def test_nobody_can_tell() -> None:
    """Posts, which say what is wrong; it is asked again soon."""
    scene = Scene(None)
    assert [await scene.way(), await scene.way(UNKNOWN_S - 1)] == ["posts", "posts"]
    assert scene.asked == 1
    scene.card = LINK
    assert await scene.way(1) == "link"


async def test_the_link_is_refused_all_the_same() -> None:
    """The batch goes by posts at once, and later ones do for a while."""
    scene = Scene(LINK)
    scene.link.refusing = True
    assert [await scene.way(), await scene.way(POSTS_S - 1)] == ["posts", "posts"]
    scene.link.refusing = False
    assert await scene.way(1) == "link"
    assert scene.asked == 2


async def test_a_web_server_refuses_the_link_in_its_place() -> None:
    """While the relay restarts: it is asked again soon."""
    scene = Scene(LINK)
    scene.link.refusing = scene.link.refusing_for_now = True
    assert [await scene.way(), await scene.way(UNKNOWN_S - 1)] == ["posts", "posts"]
    scene.link.refusing = False
    assert await scene.way(1) == "link"


async def test_a_relay_with_our_key_is_this_relay() -> None:
    """Nothing is sent to it, and it is asked again each time: the name may move to another relay."""
    scene = Scene({**LINK, "relay_key": OWN_KEY})
    text = "remote relay rejected permanently: far.test is this relay itself, under a name that it does not know"
    for _ in range(2):
        assert await scene.speaker.deliver(BATCH * 2) == [Rejected("itself", text)] * 2
    assert (scene.asked, scene.link.batches, scene.posts.batches) == (2, 0, 0)
    scene.card = LINK
    assert await scene.way() == "link"


async def test_both_are_closed() -> None:
    """With the one that has them."""
    scene = Scene(LINK)
    await scene.speaker.close()
    assert (scene.link.closed, scene.posts.closed) == (1, 1)


@pytest.mark.parametrize(
    ("card", "offered"),
    [
        ({"protocols": ["rmb.1", "rmb.2"], "federation": {"link": True}}, True),
        ({"protocols": ["rmb.1"], "federation": {"link": True}}, False),
        ({"protocols": ["rmb.1", "rmb.2"], "federation": {"link": False}}, False),
        ({"protocols": ["rmb.1", "rmb.2"], "federation": {"link": "yes"}}, False),
        ({"protocols": ["rmb.1", "rmb.2"], "federation": {}}, False),
        ({"protocols": ["rmb.1", "rmb.2"]}, False),
        ({"protocols": "rmb.2", "federation": {"link": True}}, False),
        ({"protocols": None, "federation": []}, False),
        ({}, False),
    ],
)
def test_what_offers_a_link(card: dict[str, Any], offered: bool) -> None:
    """Both have to be said: rmb.2, and that other relays may use it. Strangers may publish anything."""
    assert offers_link(card) is offered


async def test_what_a_relay_publishes_is_asked(redis: Any) -> None:
    """A name of this relay that it does not know is recognised by its key; a relay without a link gets posts, and so
    does one that cannot say what it offers."""
    places = AddressPolicy(frozenset({f"localhost:{CLOSED}"}), at_home=True)
    resolver, identity = CheckedResolver(places), RelayIdentity(bytes(32))
    async with rmb_rs_relay() as mirror, far_relay() as silent, open_session(places, 60.0) as session:
        speakers = RelayTransportFactory(
            session,
            resolver,
            places,
            FederationSettings(answer_s_max=60.0),
            identity=identity,
            own_name="a.test",
            awaited=ExpectedResponses(redis, time.time),
            now_s=time.time,
            clock=time.monotonic,
        )
        one = speakers.speaker(mirror.name)
        mirror.card = orjson.dumps({"relay_key": identity.public_key.hex()})
        [outcome] = await one.deliver([queued(9, "u")])
        text = f"{mirror.name} is this relay itself, under a name that it does not know"
        assert outcome == Rejected("itself", f"remote relay rejected permanently: {text}")
        assert mirror.posts == 0
        mirror.card = orjson.dumps(NO_LINK)
        assert await one.deliver([queued(9, "u")]) == [Accepted()]
        assert mirror.headers["Authorization"].startswith("RMB-Relay ")
        other = speakers.speaker(silent.url.removeprefix("ws://").rstrip("/"))
        [outcome] = await other.deliver([queued(9, "u")])
        assert isinstance(outcome, TryAgain)  # a WebSocket server takes no post
        assert silent.sockets == []
        for made in (one, other):
            await made.close()
    await resolver.close()
