"""Transport selection for each remote relay: a persistent link if the relay offers one, else HTTP posts.

A relay's capabilities are fetched periodically. If it offers a link but rejects the upgrade (a proxy may not support
WebSockets, or the relay does not accept this relay's key), posts are used for a while, starting with the same batch.
"""

import logging
import secrets
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from typing import TYPE_CHECKING, Any
from urllib.parse import urlsplit

import aiohttp

from relay.directory.addresses import AddressForbidden
from relay.federation.address_policy import AddressPolicy
from relay.federation.expected_responses import ExpectedResponses
from relay.federation.identity import RelayIdentity
from relay.federation.link_signature import NONCE_BYTES, sign_link
from relay.federation.outbound.link_transport import LinkRefused, LinkTarget, RelayLinkTransport
from relay.federation.outbound.post_responses import REJECTED
from relay.federation.outbound.post_transport import PostTransport, open_session
from relay.federation.outbound.transport import PostResult, QueuedEnvelope, Rejected, RelayTransport, TryAgain
from relay.federation.outbound.well_known import FIELD, WellKnown
from relay.federation.peers import KeyUnknown
from relay.federation.resolver import CheckedResolver
from relay.federation.settings import FederationSettings
from relay.federation.signature import as_partner, sign_post
from relay.federation.web_proxy import TwoRoutes, has_proxy
from rmb_peer.protocol.link.outcomes import SUBPROTOCOL
from rmb_peer.runtime.logs import event, get_logger

if TYPE_CHECKING:
    from relay.directory.relays import NetworkRelays
    from rmb_peer.protocol.directory.partner_facts import PartnerRelay

POSTS_S = 600.0
"""How long to use HTTP posts for a relay that offers no WebSocket link, or rejects it, before checking again."""

UNKNOWN_S = 10.0
"""Seconds to use HTTP posts before trying a WebSocket link again after a temporary failure.

This applies when a relay's capabilities could not be fetched or its proxy rejected the link. The value is about the
time that a relay needs to restart.
"""

_PORTS = {"http": 80, "https": 443}
_LOG = get_logger("relay.federation")

Card = Mapping[str, Any]
"""The JSON document that a relay publishes at `/.well-known/rmb`."""


def offers_link(card: Card) -> bool:
    """Return whether a relay's `/.well-known/rmb` document says that it accepts WebSocket connections from other
    relays.
    """
    protocols = card.get("protocols")
    federation = card.get("federation")
    return (
        isinstance(protocols, list)
        and SUBPROTOCOL in protocols
        and isinstance(federation, dict)
        and federation.get("link") is True
    )


class LinkOrPosts(RelayTransport):
    """A transport for envelopes to one remote relay: a persistent WebSocket (link) if available, else HTTP POST
    requests.
    """

    def __init__(
        self,
        name: str,
        link: RelayTransport,
        posts: RelayTransport,
        ask: Callable[[], Awaitable[Card | None]],
        own_key: str,
        clock: Callable[[], float],
    ) -> None:
        """Combine the two ways to send envelopes to one relay, WebSocket and HTTP POST; `close` closes both.

        Args:
            name: the remote relay's name.
            link: sends over a WebSocket; raises `LinkRefused` if the relay rejects that.
            posts: sends by HTTP POST, when no WebSocket is available.
            ask: fetches the relay's `/.well-known/rmb`; returns `None` if it is temporarily unavailable.
            own_key: this relay's public key, in hex.
            clock: returns monotonic seconds.
        """
        self._name = name
        self._link = link
        self._posts = posts
        self._fetch_card = ask
        self._own_key = own_key
        self._clock = clock
        self._refetch_at_s = clock()
        self._by_link = False

    @property
    def can_overlap(self) -> bool:
        return self._link.can_overlap

    async def deliver(self, batch: Sequence[QueuedEnvelope]) -> Sequence[PostResult]:
        if not self._by_link and self._clock() >= self._refetch_at_s:
            card = await self._fetch_card()
            if card is not None and card.get(FIELD) == self._own_key:  # this relay under another name
                text = f"{REJECTED}{self._name} is this relay itself, under a name that it does not know"
                return [Rejected("itself", text)] * len(batch)
            self._by_link = card is not None and offers_link(card)
            self._refetch_at_s = self._clock() + (UNKNOWN_S if card is None else POSTS_S)
        if self._by_link:
            try:
                return await self._link.deliver(batch)
            except LinkRefused as refused:
                event(_LOG, logging.WARNING, "relay refuses the link", relay=self._name, reason=str(refused))
                self._by_link = False
                self._refetch_at_s = self._clock() + (UNKNOWN_S if refused.for_now else POSTS_S)
        return await self._posts.deliver(batch)

    def retry_link(self) -> None:
        """Try a link again with the next batch."""
        self._refetch_at_s = self._clock()

    async def close(self) -> None:
        await self._link.close()
        await self._posts.close()


class _WithinNetwork(RelayTransport):
    """The transport of a relay in a named network. It uses the directory's pins, and stops at a relay's retirement."""

    def __init__(self, name: str, transport: LinkOrPosts, places: AddressPolicy, relays: "NetworkRelays") -> None:
        self._name = name
        self._transport = transport
        self._places = places
        self._relays = relays

    @property
    def can_overlap(self) -> bool:
        return self._transport.can_overlap

    async def deliver(self, batch: Sequence[QueuedEnvelope]) -> Sequence[PostResult]:
        try:
            self._places.url(self._name)
        except AddressForbidden as error:
            return [Rejected("forbidden", REJECTED + str(error))] * len(batch)
        with self._relays.trust.applied():
            results = await self._transport.deliver(batch)
        return list(map(self._kept, results)) if self._relays.may_be_behind(self._name) else results

    def _kept(self, result: PostResult) -> PostResult:
        """Keep a message for a relay that does not know this one's key yet."""
        if isinstance(result, Rejected) and result.is_unauthorized:
            self._transport.retry_link()
            return TryAgain("busy", result.text.removeprefix(REJECTED))
        return result

    async def close(self) -> None:
        await self._transport.close()


class RelayTransportFactory:
    """A factory of transports, one per remote relay, that share HTTP connections and resolver threads."""

    def __init__(
        self,
        session: aiohttp.ClientSession,
        resolver: CheckedResolver,
        places: AddressPolicy,
        settings: FederationSettings,
        *,
        identity: RelayIdentity,
        own_name: str,
        awaited: ExpectedResponses | None,
        now_s: Callable[[], float],
        clock: Callable[[], float],
        network_key: bytes | None = None,
    ) -> None:
        """Prepare to create, for each remote relay, the object that sends envelopes to it; no connection is opened yet.

        Args:
            session: the HTTP client for posts; the caller closes it.
            resolver: resolves relay names for WebSockets, omitting forbidden IP addresses; the caller closes it.
            places: maps relay names to URLs, and rejects denied names and non-public addresses.
            settings: the outbound federation settings.
            identity: signs posts and link upgrades.
            own_name: the name under which this relay signs.
            awaited: records the requests sent by HTTP POST, so that their responses are accepted without a relay
                signature.
            now_s: returns Unix seconds.
            clock: returns monotonic seconds.
            network_key: the key of this relay's network, if the remote relays are a partner's.
        """
        self._network_key = network_key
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

    def speaker(self, name: str) -> RelayTransport:
        """Return a new, unconnected object that sends envelopes to relay `name`, by WebSocket or else by HTTP POST."""
        if (border := self._places.border) is not None and border.is_outbox(name):
            from relay.federation.outbound.partner_transport import PartnerTransport

            return PartnerTransport(name, border, self._places, partial(self._to_partner, border.network_key))
        own_key = self._identity.public_key.hex()
        transport = LinkOrPosts(
            name, self._link(name), self._posts(name), partial(self._fetch_card, name), own_key, self._clock
        )
        network = self._places.network
        return transport if network is None else _WithinNetwork(name, transport, self._places, network)

    async def post(self, name: str, queued: QueuedEnvelope) -> PostResult:
        """Post one envelope to relay `name`, bypassing its outbox."""
        return (await self._posts(name).deliver([queued]))[0]

    @asynccontextmanager
    async def _to_partner(
        self, network_key: bytes, relay: "PartnerRelay", places: AddressPolicy
    ) -> AsyncIterator[RelayTransport]:
        """Yield a transport with connections and a resolver of its own, which obey `places`."""
        async with AsyncExitStack() as stack:
            session = await stack.enter_async_context(open_session(places, self._settings.connect_s_max))
            stack.push_async_callback((resolver := CheckedResolver(places)).close)
            transport = RelayTransportFactory(
                session,
                resolver,
                places,
                self._settings,
                identity=self._identity,
                own_name=self._own_name,
                awaited=None,
                now_s=self._now_s,
                clock=self._clock,
                network_key=network_key,
            ).speaker(relay.name)
            stack.push_async_callback(transport.close)
            yield transport

    def _introduced(self, headers: Mapping[str, str]) -> Mapping[str, str]:
        key = self._network_key
        return headers if key is None else as_partner(headers, key, self._identity.public_key)

    def _link(self, name: str) -> RelayLinkTransport:
        def prove() -> Mapping[str, str]:
            nonce = secrets.token_bytes(NONCE_BYTES)
            return self._introduced(sign_link(self._identity, self._own_name, name, nonce, self._now_s()))

        return RelayLinkTransport(name, partial(self._link_target, name), prove)

    def _posts(self, name: str) -> PostTransport:
        always_signs = self._places.network is not None and self._places.network.named(name) is not None
        return PostTransport(
            name,
            self._session,
            self._places,
            parallel=self._settings.parallel,
            answer_s_max=self._settings.answer_s_max,
            sign=lambda to, body: self._introduced(sign_post(self._identity, self._own_name, to, body, self._now_s())),
            requests=None if always_signs else self._awaited,
            now_s=self._now_s,
        )

    async def _link_target(self, name: str) -> LinkTarget:
        parts = urlsplit(url := self._places.url(name))
        url = "ws" + url.removeprefix("http")
        host = parts.hostname or ""
        port = parts.port or _PORTS[parts.scheme]
        if has_proxy(host, port, secure=parts.scheme == "https"):
            return LinkTarget(url, (), TwoRoutes(self._resolver, host, port).connect)
        return LinkTarget(url, [address["host"] for address in await self._resolver.resolve(host, port)])

    async def _fetch_card(self, name: str) -> Card | None:
        try:
            return await self._well_known.card(name)
        except KeyUnknown as error:
            return {} if error.final else None
