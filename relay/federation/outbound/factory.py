"""The factory that builds the outbound side of federation from its settings."""

import asyncio
import random
import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

from relay.delivery.error_replies import TellSender
from relay.federation.address_policy import AddressPolicy
from relay.federation.expected_responses import ExpectedResponses
from relay.federation.identity import RelayIdentity
from relay.federation.outbound.candidates import Candidates
from relay.federation.outbound.fallbacks import DeliverHere, Fallbacks
from relay.federation.outbound.federation import Federation
from relay.federation.outbound.known_relays import KnownRelays
from relay.federation.outbound.mailbox_migration import LocalMailboxes, MailboxMigrator
from relay.federation.outbound.outbox import Outboxes
from relay.federation.outbound.post_transport import open_session
from relay.federation.outbound.ranker import Ranker
from relay.federation.outbound.sender_pool import SenderPool
from relay.federation.outbound.session_search import SessionSearch
from relay.federation.outbound.transport_selection import RelayTransportFactory
from relay.federation.resolver import CheckedResolver
from relay.federation.settings import FederationSettings
from rmb_peer.protocol.address import Address
from rmb_peer.registry.cached import CachedRegistry
from rmb_peer.registry.lookup import RefreshingLookup
from rmb_peer.runtime.concurrency.tasks import end_tasks


@asynccontextmanager
async def open_federation(
    outboxes: Outboxes,
    settings: FederationSettings,
    *,
    places: AddressPolicy,
    domains: frozenset[str],
    lookup: RefreshingLookup,
    cache: CachedRegistry | None,
    tell: TellSender,
    deliver_here: DeliverHere,
    here: LocalMailboxes,
    identity: RelayIdentity,
    own_name: str,
    awaited: ExpectedResponses,
    now_s: Callable[[], float] = time.time,
    payers: Callable[[bytes], str] = lambda data: "",
    is_on_chain: bool = False,
) -> AsyncIterator[Federation]:
    """Start forwarding envelopes to other relays, yield the `Federation` object that accepts them, and stop on exit.

    Args:
        outboxes: the queues per relay; the caller runs and closes them.
        settings: the outbound federation settings.
        places: maps relay names to URLs, and rejects denied names and non-public addresses.
        domains: the normalised names of this relay.
        lookup: looks up twin records.
        cache: reports changed twin records.
        tell: sends an error to a requester.
        deliver_here: stores an envelope in a local mailbox.
        here: the local mailboxes, whose envelopes are forwarded when a twin moves to another relay.
        identity: this relay's key.
        own_name: the name under which this relay signs.
        awaited: records the requests forwarded by HTTP POST, so that unsigned posts of their responses are accepted.
        now_s: returns Unix seconds.
        payers: returns the names of the senders whose storage quotas an envelope counts against.
        is_on_chain: whether the registry is tfchain.
    """
    ranker = Ranker(settings.ranker_period_s, random.random)
    relays = KnownRelays(ranker, settings, now_s)
    candidates = Candidates(places, ranker, relays.works, relays.doubted_since)
    session = open_session(places, settings.connect_s_max)
    resolver = CheckedResolver(places)
    speakers = RelayTransportFactory(
        session,
        resolver,
        places,
        settings,
        identity=identity,
        own_name=own_name,
        awaited=awaited,
        now_s=now_s,
        clock=time.monotonic,
    )

    async def take_back(owner: Address, data: bytes, lifetime_s: int) -> None:
        search.came_back(owner)
        await deliver_here(owner, data, lifetime_s)

    senders = SenderPool(
        outboxes,
        relays,
        Fallbacks(
            outboxes,
            candidates,
            lookup,
            domains,
            tell,
            take_back,
            now_s,
            border=places.border,
            is_connected=here.delivery.connected_anywhere,
            is_on_chain=is_on_chain,
        ),
        speakers.speaker,
        settings,
        random=random.random,
        now_s=now_s,
        border=places.border,
    )
    moved_mail = MailboxMigrator(
        here, outboxes, candidates, lookup, cache, domains=domains, wake=senders.wake, now_s=now_s
    )
    search = SessionSearch(here, moved_mail, candidates, lookup, speakers.post, now_s)
    federation = Federation(
        outboxes,
        candidates,
        relays,
        settings,
        moved_mail,
        domains=domains,
        wake=senders.wake,
        now_s=now_s,
        payers=payers,
        recheck=senders.recheck,
        border=places.border,
    )
    running = [asyncio.create_task(senders.run()), asyncio.create_task(moved_mail.run())]
    try:
        yield federation
    finally:
        here.delivery.absence_listeners.remove(search.start)
        await search.close()
        await federation.close()
        await moved_mail.close()
        await senders.close()
        await end_tasks(running)
        await resolver.close()
        await session.close()
