"""Factories that build the inbound side of federation from its settings."""

import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path

from relay.federation.address_policy import Places
from relay.federation.expected_responses import AwaitedAnswers
from relay.federation.identity import IdentityFailed, RelayIdentity, identity_in_file, identity_in_store
from relay.federation.inbound.gate import PostGate
from relay.federation.inbound.kept_keys import StoredKeys
from relay.federation.inbound.listed import ListedRelays
from relay.federation.inbound.repeats import Repeats
from relay.federation.inbound.settings import InboundSettings
from relay.federation.outbound.post_transport import open_session
from relay.federation.outbound.well_known import WellKnown
from relay.federation.peers import RelayKeys
from relay.monitoring.metrics import Metrics
from relay.store.client import STORE_ERRORS, Store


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
        raise IdentityFailed(f"cannot store the relay's key in Redis: {error}") from None


@asynccontextmanager
async def open_gate(
    store: Store,
    settings: InboundSettings,
    places: Places,
    *,
    connect_s_max: float,
    domains: frozenset[str],
    awaited: AwaitedAnswers,
    metrics: Metrics,
    now_s: Callable[[], float],
    clock: Callable[[], float] = time.monotonic,
) -> AsyncIterator[PostGate]:
    """Yield the `PostGate` that admits posts and links from other relays, and close its connections on exit.

    It has its own HTTP connections, so that key fetches triggered by untrusted clients do not delay outbound envelopes.

    Args:
        store: holds the deduplication keys; the caller closes it.
        settings: the inbound federation settings.
        places: the address policy.
        connect_s_max: the timeout for connecting to another relay.
        domains: the normalised names of this relay.
        awaited: the responses that may arrive unsigned.
        metrics: counts rejections.
        now_s: returns Unix seconds.
        clock: returns monotonic seconds.
    """
    session = open_session(places, connect_s_max)
    keys = RelayKeys(WellKnown(session, places).key, clock, kept=StoredKeys(store))
    try:
        yield PostGate(
            settings,
            domains=domains,
            keys=keys,
            listed=ListedRelays(settings.listed, clock),
            repeats=Repeats(store),
            awaited=awaited,
            metrics=metrics,
            now_s=now_s,
            clock=clock,
        )
    finally:
        await keys.close()
        await session.close()
