"""A `RelaySender` with an outbox in memory, and no other relay to fall back on."""

import random
import time
from itertools import count

from relay.federation.outbound.health import RelayHealth
from relay.federation.outbound.known_relays import KnownRelays
from relay.federation.outbound.outbox import PAGE_ENTRIES_MAX
from relay.federation.outbound.outbox_records import OutboxFailed, OutboxPage
from relay.federation.outbound.ranker import Ranker
from relay.federation.outbound.sender import RelaySender
from relay.federation.outbound.transport import QueuedEnvelope
from relay.federation.settings import FederationSettings

SETTINGS = FederationSettings(retry_s_first=0.01, retry_s_max=0.01)


class Outbox:
    """`losses` is how often the store fails to save."""

    def __init__(self):
        self.waiting, self.losses, self._numbers = {}, 0, count(1)

    def put(self, data):
        queued = QueuedEnvelope(f"{next(self._numbers):09}", data, 2**40)
        self.waiting[queued.id] = queued
        return queued

    async def read(self, name, after):
        page = [queued for queued in self.waiting.values() if queued.id > after][:PAGE_ENTRIES_MAX]
        return OutboxPage(page, page[-1].id if page else after, [], len(page) < PAGE_ENTRIES_MAX)

    async def pick(self, name, ids):
        return [self.waiting[one] for one in ids]

    async def remove(self, name, ids):
        for one in ids:
            del self.waiting[one]

    async def save(self, name, health):
        if self.losses:
            self.losses -= 1
            raise OutboxFailed("the store does not answer")


class NoFallbacks:
    async def barred(self, *arguments, **options):
        return False

    failing = barred


def sender_of(outbox, transport, **options):
    relays = KnownRelays(Ranker(60.0, random.random), SETTINGS, time.time)
    defaults = {"health": RelayHealth(), "leased": lambda: True, "random": random.random, "now_s": time.time}
    return RelaySender("far.test", outbox, transport, NoFallbacks(), relays, SETTINGS, **defaults | options)
