"""Chooses the way to each other relay: a lasting link where the relay offers one, else single posts.

What a relay offers is asked once in a while. A relay that refuses the link although it offers one gets posts for some
time: a web server in front of it may pass no WebSocket on, or it does not accept our key. A batch that the link did not
take goes by posts at once.
"""

import logging
import secrets
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from typing import Any
from urllib.parse import urlsplit

import aiohttp

from relay.federation.address_policy import Places
from relay.federation.expected_responses import AwaitedAnswers
from relay.federation.identity import RelayIdentity
from relay.federation.link_signature import NONCE_BYTES, sign_link
from relay.federation.outbound.link_transport import LinkRefused, LinkSpeaker, LinkTarget
from relay.federation.outbound.post_transport import PostSpeaker
from relay.federation.outbound.posting import REJECTED
from relay.federation.outbound.transport import PostResult, QueuedEnvelope, Rejected, Speaker
from relay.federation.outbound.well_known import FIELD, WellKnown
from relay.federation.peers import KeyUnknown
from relay.federation.resolver import CheckedResolver
from relay.federation.settings import FederationSettings
from relay.federation.signature import sign_post
from rmb_peer.protocol.link.outcomes import SUBPROTOCOL
from rmb_peer.runtime.logs import event, get_logger

POSTS_S = 600.0
"""How long a relay without a link, or one that refuses it, gets posts. Relays are seldom replaced by ours."""

UNKNOWN_S = 10.0
"""The same when it did not say what it offers, or a web server refused the link in its place: about a restart."""

_PORTS = {"http": 80, "https": 443}
_LOG = get_logger("relay.federation")

Card = Mapping[str, Any]
"""What a relay publishes in its `/.well-known/rmb`."""


def offers_link(card: Card) -> bool:
    """Whether a relay that publishes this card takes links of other relays."""
    protocols, federation = card.get("protocols"), card.get("federation")
    return (
        isinstance(protocols, list)
        and SUBPROTOCOL in protocols
        and isinstance(federation, dict)
        and federation.get("link") is True
    )


class LinkOrPosts(Speaker):
    """Speaks to one relay over a link if there is one, else by posts."""

    def __init__(
        self,
        name: str,
        link: Speaker,
        posts: Speaker,
        ask: Callable[[], Awaitable[Card | None]],
        own_key: str,
        clock: Callable[[], float],
    ) -> None:
        """Take over two speakers; they are closed with this one.

        Args:
            name: of the other relay.
            link: may raise `LinkRefused`.
            posts: takes everything.
            ask: gets the card of the other relay; `None` when it does not answer now.
            own_key: the key that this relay publishes, in hex.
            clock: monotonic seconds.
        """
        self._name = name
        self._link = link
        self._posts = posts
        self._ask = ask
        self._own_key = own_key
        self._clock = clock
        self._ask_at_s = clock()
        self._by_link = False

    async def deliver(self, batch: Sequence[QueuedEnvelope]) -> Sequence[PostResult]:
        if not self._by_link and self._clock() >= self._ask_at_s:
            card = await self._ask()
            if card is not None and card.get(FIELD) == self._own_key:  # names mislead, keys do not
                text = f"{REJECTED}{self._name} is this relay itself, under a name that it does not know"
                return [Rejected("itself", text)] * len(batch)
            self._by_link = card is not None and offers_link(card)
            self._ask_at_s = self._clock() + (UNKNOWN_S if card is None else POSTS_S)
        if self._by_link:
            try:
                return await self._link.deliver(batch)
            except LinkRefused as refused:
                event(_LOG, logging.WARNING, "relay refuses the link", relay=self._name, reason=str(refused))
                self._by_link = False
                self._ask_at_s = self._clock() + (UNKNOWN_S if refused.for_now else POSTS_S)
        return await self._posts.deliver(batch)

    async def close(self) -> None:
        await self._link.close()
        await self._posts.close()


class Speakers:
    """Makes the speaker for each relay. All of them share connections and threads."""

    def __init__(
        self,
        session: aiohttp.ClientSession,
        resolver: CheckedResolver,
        places: Places,
        settings: FederationSettings,
        *,
        identity: RelayIdentity,
        own_name: str,
        awaited: AwaitedAnswers,
        now_s: Callable[[], float],
        clock: Callable[[], float],
    ) -> None:
        """Set up; nothing is asked or dialled yet.

        Args:
            session: makes posts; closed by the caller.
            resolver: finds and checks the addresses that links are dialled at; closed by the caller.
            places: where relays are, and which may be spoken to.
            settings: the operator's.
            identity: signs what is posted, and the opening of a link.
            own_name: the name that this relay goes by.
            awaited: told of the requests that are posted.
            now_s: Unix seconds.
            clock: monotonic seconds.
        """
        self._session = session
        self._resolver = resolver
        self._places = places
        self._settings = settings
        self._identity = identity
        self._own_name = own_name
        self._awaited = awaited
        self._now_s = now_s
        self._clock = clock
        self._well_known = WellKnown(session, places)

    def speaker(self, name: str) -> Speaker:
        """One for this relay, not connected yet."""
        own_key = self._identity.public_key.hex()
        return LinkOrPosts(name, self._link(name), self._posts(name), partial(self._ask, name), own_key, self._clock)

    def _link(self, name: str) -> LinkSpeaker:
        def prove() -> Mapping[str, str]:
            return sign_link(self._identity, self._own_name, name, secrets.token_bytes(NONCE_BYTES), self._now_s())

        return LinkSpeaker(name, partial(self._way, name), prove)

    def _posts(self, name: str) -> PostSpeaker:
        return PostSpeaker(
            name,
            self._session,
            self._places,
            parallel=self._settings.parallel,
            answer_s_max=self._settings.answer_s_max,
            sign=lambda to, body: sign_post(self._identity, self._own_name, to, body, self._now_s()),
            requests=self._awaited,
            now_s=self._now_s,
        )

    async def _way(self, name: str) -> LinkTarget:
        return LinkTarget("ws" + self._places.url(name).removeprefix("http"), await self._addresses(name))

    async def _addresses(self, name: str) -> list[str]:
        parts = urlsplit(self._places.url(name))
        found = await self._resolver.resolve(parts.hostname or "", parts.port or _PORTS[parts.scheme])
        return [address["host"] for address in found]

    async def _ask(self, name: str) -> Card | None:
        try:
            return await self._well_known.card(name)
        except KeyUnknown as error:
            return {} if error.final else None
