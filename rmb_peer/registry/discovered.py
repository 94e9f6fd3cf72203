"""Discovery of the registry that a relay advertises. It runs on first use, so a gateway can start before its relay."""

import asyncio
import time
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple
from urllib.parse import urlsplit

from rmb_peer.protocol.errors import BadRequest
from rmb_peer.protocol.names import relay_of_url
from rmb_peer.protocol.signatures import Signer
from rmb_peer.protocol.twin import Twin
from rmb_peer.registry.base import Registry
from rmb_peer.registry.errors import RegistryRefused, RegistryUnavailable
from rmb_peer.registry.http import JsonClient, Reply
from rmb_peer.registry.name_pins import NamePins
from rmb_peer.registry.relay_hosted import RelayHostedRegistry
from rmb_peer.registry.urls import HOW_TO_CHOOSE, WELL_KNOWN_PATH, http_of_relay, parse_registry_url, scheme_of

if TYPE_CHECKING:
    from rmb_peer.protocol.twin_record import SignedTwin
    from rmb_peer.registry.exclusions import Exclusion, Exclusions
    from rmb_peer.registry.known_twins import KnownTwins

PAUSE_S = 1.0
"""Seconds to wait before asking the relays again for their registry's URL, after none of them supplied one."""


class _Offer(NamedTuple):
    registry: str
    is_named_network: bool


async def describe_relay(url: str) -> Reply:
    """Fetch the self-description of the relay at the WebSocket `url`, or raise `RegistryUnavailable`."""
    client = JsonClient(http_of_relay(url) + urlsplit(url).path.rstrip("/"))
    try:
        return await client.request("GET", WELL_KNOWN_PATH)
    finally:
        await client.close()


async def registry_of_relay(relay_url: str) -> str:
    """Fetch the URL of the registry that a relay advertises.

    The path in `relay_url` is tried first, because a reverse proxy may serve the relay there. If that fails, the host
    is asked without the path, because a relay accepts WebSockets on any path.

    Args:
        relay_url: `ws://host[:port]` or `wss://host[:port]`, optionally with a path.

    Returns:
        an `http` or `https` URL for `open_registry`.

    Raises:
        BadRequest: `relay_url` is invalid.
        RegistryUnavailable: the relay did not respond.
        RegistryRefused: the relay advertises no registry, or one that is not allowed.
    """
    return (await _offer_of(relay_url)).registry


async def _offer_of(relay_url: str) -> _Offer:
    root = http_of_relay(relay_url)
    path = urlsplit(relay_url).path.rstrip("/")
    try:
        return await _offered_by(root + path)
    except (RegistryUnavailable, RegistryRefused):
        if path:
            with suppress(RegistryUnavailable, RegistryRefused):
                return await _offered_by(root)
        raise


async def _offered_by(base: str) -> _Offer:
    client = JsonClient(base)
    try:
        reply = await client.request("GET", WELL_KNOWN_PATH)
    finally:
        await client.close()
    offered = reply.body.get("registry") if reply.status == 200 and isinstance(reply.body, dict) else None
    if offered is None:
        raise RegistryRefused(f"the relay {base} offers no registry: {HOW_TO_CHOOSE}")
    return _Offer(_check_offer(offered, base), "network" in reply.body)


def _check_offer(offered: Any, base: str) -> str:
    """Return the absolute form of the registry URL `offered`, which the relay at the URL `base` advertises.

    Raise `RegistryRefused` unless it is HTTP(S), and HTTPS if `base` is.
    """
    if not isinstance(offered, str):
        raise RegistryRefused(f"the relay {base} offers a registry that is not a URL: {HOW_TO_CHOOSE}")
    if offered.startswith("/") and not offered.startswith("//"):
        offered = base + offered
    if scheme_of(offered) in ("ws", "wss"):
        # Writing to a chain costs money, so only the operator may choose one.
        raise RegistryRefused(f"the relay {base} uses tfchain: join it with --substrate {offered[:200]}")
    try:
        url = parse_registry_url(offered).base
    except BadRequest:
        raise RegistryRefused(f"the relay {base} offers {offered[:200]!r} as registry: {HOW_TO_CHOOSE}") from None
    if base.startswith("https:") and not url.startswith("https:"):
        raise RegistryRefused(f"the relay {base} offers a registry without TLS ({url}): {HOW_TO_CHOOSE}")
    return url


class DiscoveredRegistry(Registry):
    """A registry that queries the relays in order until one advertises a registry, and then delegates to that one.

    Attributes:
        is_named_network: whether that relay says that it belongs to a named network.
    """

    def __init__(
        self,
        relays: Sequence[str],
        *,
        clock: Callable[[], float] = time.monotonic,
        opener: Callable[[str], Registry] = RelayHostedRegistry,
    ) -> None:
        """Create the registry; discovery runs on first use.

        Args:
            relays: `ws://` or `wss://` URLs.
            clock: returns monotonic seconds.
            opener: opens the registry at an advertised URL.

        Raises:
            BadRequest: `relays` is empty or contains an invalid URL.
        """
        if not relays:
            raise BadRequest("no relay to ask for a registry: give --relay or --registry")
        for relay in relays:
            relay_of_url(relay)
        self.is_named_network = False
        self._relays = list(relays)
        self._clock = clock
        self._opener = opener
        self._inner: Registry | None = None
        self._deferred_calls: list[Callable[[Registry], None]] = []
        self._failure: RegistryUnavailable | RegistryRefused | None = None
        self._retry_at = 0.0
        self._lock = asyncio.Lock()
        self._closed = False
        self._known: KnownTwins | None = None
        self._name_pins = NamePins.in_memory()

    async def get(self, twin_id: int) -> Twin | None:
        return await (await self._for_reading()).get(twin_id)

    async def get_by_account(self, account: bytes) -> Twin | None:
        return await (await self._for_reading()).get_by_account(account)

    async def put(self, signer: Signer, relays: frozenset[str], public_key: bytes | None) -> Twin:
        return await (await self._found()).put(signer, relays, public_key)

    async def put_prekey(self, twin_id: int, prekey: bytes) -> Twin | None:
        return await (await self._found()).put_prekey(twin_id, prekey)

    async def put_keys(self, record: "SignedTwin", *, follows: int | None = None) -> None:
        await (await self._found()).put_keys(record, follows=follows)

    async def put_name(self, signer: Signer, name: str) -> None:
        await (await self._found()).put_name(signer, name)

    async def get_by_name(self, name: str) -> Twin | None:
        return await (await self._for_reading()).get_by_name(name)

    async def name_of(self, twin_id: int) -> str | None:
        return await (await self._for_reading()).name_of(twin_id)

    async def watch(self) -> AsyncIterator[Twin]:
        while True:
            try:
                inner = await self._for_reading()
                break
            except RegistryUnavailable:
                await asyncio.sleep(PAUSE_S)
        async for twin in inner.watch():
            yield twin

    async def listed(self, after: int, limit: int) -> list[int]:
        return await (await self._for_reading()).listed(after, limit)

    async def excluded(self) -> "list[Exclusion]":
        return await (await self._for_reading()).excluded()

    def report_exclusions(self, exclusions: "Exclusions") -> None:
        self._once_found(lambda inner: inner.report_exclusions(exclusions))

    def recall(self, twin: Twin) -> None:
        self._once_found(lambda inner: inner.recall(twin))

    def remember(self, known: "KnownTwins", names: Sequence[str] = ()) -> None:
        """Enable trust on first use: save each twin's key in `known` when it is first seen, and check later records.

        The keys are saved under `names` or, by default, the names of the configured relays. The discovered registry's
        name is not used, or a relay could discard the saved keys by advertising another registry.
        """
        ours = names or [relay_of_url(relay) for relay in self._relays]
        self._once_found(lambda inner: inner.remember(known, ours))
        self._known = known.under(ours)
        self._name_pins = self._known.name_pins()

    def known_twins(self) -> "KnownTwins | None":
        return self._known

    def name_pins(self) -> NamePins:
        return self._name_pins

    def on_contradiction(self, call: Callable[[int], None]) -> None:
        self._once_found(lambda inner: inner.on_contradiction(call))

    def on_return(self, call: Callable[[], None]) -> None:
        self._once_found(lambda inner: inner.on_return(call))

    async def close(self) -> None:
        self._closed = True
        if self._inner is not None:
            await self._inner.close()

    def _once_found(self, apply: Callable[[Registry], None]) -> None:
        if self._inner is None:
            self._deferred_calls.append(apply)
        else:
            apply(self._inner)

    async def _for_reading(self) -> Registry:
        try:
            return await self._found()
        except RegistryRefused as error:  # reads raise `RegistryUnavailable` only
            raise RegistryUnavailable(error.detail) from error

    async def _found(self) -> Registry:
        if self._inner is not None:
            return self._inner
        async with self._lock:
            if self._inner is None:
                if self._closed:
                    raise RegistryUnavailable("the registry was closed")
                if self._failure is None or self._clock() >= self._retry_at:
                    await self._discover()
            if self._inner is not None:
                return self._inner
            assert self._failure is not None
            raise type(self._failure)(self._failure.detail)

    async def _discover(self) -> None:
        refused: RegistryRefused | None = None
        silent: RegistryUnavailable | None = None
        for relay in self._relays:
            try:
                url, self.is_named_network = await _offer_of(relay)
                inner = self._opener(url)
                if isinstance(inner, RelayHostedRegistry):
                    inner.hosts.offers = [partial(registry_of_relay, one) for one in self._relays]
                    inner.hosts.use_copies(self._relays)
                for apply in self._deferred_calls:
                    apply(inner)
                self._inner = inner
                return
            except RegistryRefused as error:
                refused = refused or error
            except RegistryUnavailable as error:
                silent = silent or error
        # An unreachable relay may advertise a registry later; a rejection is final only if all have responded.
        self._failure = silent or refused
        self._retry_at = self._clock() + PAUSE_S
