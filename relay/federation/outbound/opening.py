"""Puts the way out to other relays together from its settings."""

import asyncio
import random
import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

from relay.delivery.error_replies import TellSender
from relay.federation.address_policy import Places
from relay.federation.expected_responses import AwaitedAnswers
from relay.federation.identity import RelayIdentity
from relay.federation.outbound.candidates import Candidates
from relay.federation.outbound.choosing import Speakers
from relay.federation.outbound.fallbacks import DeliverHere, Fallbacks
from relay.federation.outbound.federation import Federation
from relay.federation.outbound.known_relays import KnownRelays
from relay.federation.outbound.mailbox_migration import MailHere, MovedMail
from relay.federation.outbound.outbox import Outboxes
from relay.federation.outbound.post_transport import open_session
from relay.federation.outbound.ranker import Ranker
from relay.federation.outbound.sender_pool import SenderPool
from relay.federation.resolver import CheckedResolver
from relay.federation.settings import FederationSettings
from rmb_peer.registry.lookup import RefreshingLookup
from rmb_peer.runtime.tasks import end_tasks


@asynccontextmanager
async def open_federation(
    outboxes: Outboxes,
    settings: FederationSettings,
    *,
    places: Places,
    domains: frozenset[str],
    lookup: RefreshingLookup,
    tell: TellSender,
    deliver_here: DeliverHere,
    here: MailHere,
    identity: RelayIdentity,
    own_name: str,
    awaited: AwaitedAnswers,
    now_s: Callable[[], float] = time.time,
    payers: Callable[[bytes], str] = lambda data: "",
) -> AsyncIterator[Federation]:
    """The way out to other relays; it runs inside the context.

    Args:
        outboxes: where envelopes wait; running, and closed by the caller.
        settings: the operator's.
        places: where other relays are, and which may be spoken to.
        domains: the names of this relay, normalised.
        lookup: who is twin N.
        tell: sends an error to a requester.
        deliver_here: puts an envelope into a mailbox of this relay.
        here: mail that may have to follow its twin.
        identity: the key of this relay.
        own_name: the name that it goes by towards other relays.
        awaited: told of the requests that are posted.
        now_s: Unix seconds.
        payers: who is charged for an envelope that has to wait.
    """
    ranker = Ranker(settings.ranker_period_s, random.random)
    relays = KnownRelays(ranker, settings, now_s)
    candidates = Candidates(places, ranker, relays.works, relays.doubted_since)
    session = open_session(places, settings.connect_s_max)
    resolver = CheckedResolver(places)
    speakers = Speakers(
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
    senders = SenderPool(
        outboxes,
        relays,
        Fallbacks(outboxes, candidates, lookup, domains, tell, deliver_here, now_s),
        speakers.speaker,
        settings,
        random=random.random,
        now_s=now_s,
    )
    moved_mail = MovedMail(here, outboxes, candidates, lookup, domains=domains, wake=senders.wake, now_s=now_s)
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
    )
    running = [asyncio.create_task(senders.run()), asyncio.create_task(moved_mail.run())]
    try:
        yield federation
    finally:
        await federation.close()
        await moved_mail.close()
        await senders.close()
        await end_tasks(running)
        await resolver.close()
        await session.close()
