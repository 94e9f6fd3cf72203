"""Puts the way in from other relays together from its settings."""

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
    """The key of this relay.

    Args:
        key_file: where the operator keeps it; `None` for the store.
        store: where it is otherwise.

    Raises:
        IdentityFailed: there is none; the text says what to do.
    """
    if key_file is not None:
        return identity_in_file(key_file)
    try:
        return await identity_in_store(store)
    except STORE_ERRORS as error:
        raise IdentityFailed(f"cannot keep the relay's key in the store: {error}") from None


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
    """The gate for posts and links of other relays.

    Its connections are separate from those of the way out, so that strangers who make us fetch keys delay no envelope.

    Args:
        store: where marks are; closed by the caller.
        settings: the operator's.
        places: where other relays are, and which may be spoken to.
        connect_s_max: time for a connection to another relay.
        domains: the names of this relay, normalised.
        awaited: knows which answers may come without a signature.
        metrics: counts.
        now_s: Unix seconds.
        clock: seconds of a monotonic clock.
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
