"""Factories that build the inbound side of federation from its settings."""

import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from copy import copy
from pathlib import Path

from relay.federation.address_policy import AddressPolicy
from relay.federation.expected_responses import ExpectedResponses
from relay.federation.identity import IdentityFailed, RelayIdentity, identity_in_file, identity_in_store
from relay.federation.inbound.allowlist import ListedRelays
from relay.federation.inbound.dedup import PostDeduplicator
from relay.federation.inbound.foreign_responses import ForeignResponses
from relay.federation.inbound.gate import PostGate
from relay.federation.inbound.key_store import StoredKeys
from relay.federation.inbound.settings import InboundSettings
from relay.federation.outbound.post_transport import open_session
from relay.federation.outbound.well_known import WellKnown
from relay.federation.peers import RelayKeys
from relay.monitoring.metrics import Metrics
from relay.store.client import STORE_ERRORS, Store
from rmb_peer.store.errors import reason_of


async def open_identity(key_file: Path | None, store: Store) -> RelayIdentity:
    """Load this relay's key from `key_file`, or from Redis if `key_file` is `None`.

    Raises:
        IdentityFailed: the key cannot be loaded.
    """
    if key_file is not None:
        return identity_in_file(key_file)
    try:
        return await identity_in_store(store)
    except STORE_ERRORS as error:
        raise IdentityFailed(f"cannot store the relay's key in Redis: {reason_of(error)}") from None


@asynccontextmanager
async def open_gate(
    store: Store,
    settings: InboundSettings,
    places: AddressPolicy,
    *,
    connect_s_max: float,
    domains: frozenset[str],
    awaited: ExpectedResponses,
    metrics: Metrics,
    now_s: Callable[[], float],
    clock: Callable[[], float] = time.monotonic,
    foreign: ForeignResponses | None = None,
) -> AsyncIterator[PostGate]:
    """Yield the `PostGate`, which decides whether to accept HTTP posts and connections from other relays.

    It fetches those relays' public keys over its own HTTP connections, which are closed on exit. So fetches triggered
    by untrusted clients do not delay outbound envelopes.

    Args:
        store: the Redis client, for the deduplication keys; the caller closes it.
        settings: the inbound federation settings.
        places: decides which network addresses this relay may connect to.
        connect_s_max: the timeout for connecting to another relay.
        domains: the normalised names of this relay.
        awaited: tracks the requests forwarded to other relays, whose responses may arrive unsigned.
        metrics: counts rejections.
        now_s: returns Unix seconds.
        clock: returns monotonic seconds.
        foreign: judges responses to requests that other relays forwarded; `None` rejects them.
    """
    outside = copy(places)
    outside.network = None  # keys are fetched only for the relays outside a named network that the gate admits
    session = open_session(outside, connect_s_max)
    keys = RelayKeys(WellKnown(session, outside).key, clock, kept=StoredKeys(store))
    try:
        yield PostGate(
            settings,
            domains=domains,
            keys=keys,
            listed=ListedRelays(settings.listed, clock),
            repeats=PostDeduplicator(store),
            awaited=awaited,
            metrics=metrics,
            now_s=now_s,
            clock=clock,
            places=places,
            foreign=foreign,
        )
    finally:
        await keys.close()
        await session.close()
