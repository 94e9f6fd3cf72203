"""Invitations: tickets that `rmb-relay invite` leaves in the relay's store, with a name and a last day.

Whoever comes in time stays: the store remembers which twins an invitation has let in, and these may sign in with it
after its last day, too. When the operator takes an invitation back, they may not.

The store holds the SHA-256 of a ticket, like the ticket file, so a copy of the store opens nothing.
"""

import asyncio
from collections.abc import Callable, Collection
from dataclasses import dataclass
from typing import Any

import orjson

from relay.routing_rules import Refusal
from relay.signin.admission import TICKETS_MAX, Admitted, hash_of, not_admitted
from relay.store.client import STORE_ERRORS, Store
from relay.store.keys import ABOUT, INVITATIONS, INVITED, TICKET_CHANGES, presence_key
from rmb_peer.protocol.errors import LocalError

LOOK_S = 3.0
"""How often connected guests are compared with the invitations, as often as changed ticket files take effect."""

STORE_AWAY = Refusal("store", "the store of this relay does not answer: try again later", 503, retry_after_ms=5000)


class TooMany(LocalError):
    """There is no room for another invitation."""


@dataclass(frozen=True, slots=True)
class Ticket:
    """What the operator said about an invitation.

    Attributes:
        name: whom it is for.
        made_at_s: Unix seconds.
        until_s: when it ends, as Unix seconds; `None`: never.
    """

    name: str
    made_at_s: int
    until_s: int | None

    def is_over(self, now_s: float) -> bool:
        """Whether nobody new may come."""
        return self.until_s is not None and self.until_s <= now_s


@dataclass(frozen=True, slots=True)
class Guest:
    """An invitation, the twins that came by it, and those of them that are connected."""

    ticket: Ticket
    twins: list[int]
    connected: list[int]


@dataclass(frozen=True, slots=True)
class About:
    """What a relay says about itself in its store, for commands.

    Attributes:
        url: under which gateways reach it, as far as it knows.
        key: its public key, in hex.
        registry: URLs of a registry that is not its own.
        admission: who may sign in.
        at_home: whether the operator gave it no name, so that only this machine finds it.
    """

    url: str
    key: str
    registry: tuple[str, ...]
    admission: str
    at_home: bool


class Invitations:
    """The invitations in one store."""

    def __init__(self, store: Store, now_s: Callable[[], float]) -> None:
        """Set up; `now_s` gives Unix seconds."""
        self._store: Any = store
        self._now_s = now_s

    async def admit(self, twin: int | None, ticket: str) -> Admitted | Refusal:
        """Decide on a twin whose ticket is in no file; `None` for somebody who has no id yet."""
        digest = hash_of(ticket)
        guest = f"{digest.hex()}:{twin}"
        try:
            found = read_ticket(await self._store.hget(INVITATIONS, digest.hex()))
            if found is None:
                return not_admitted("this ticket is not known to the relay: ask its operator for another")
            if found.is_over(self._now_s()):
                if twin is None or not await self._store.hexists(INVITED, guest):
                    return not_admitted("this invitation is over: ask the relay's operator for another")
            elif twin is not None:
                await self._store.hsetnx(INVITED, guest, int(self._now_s()))
        except STORE_ERRORS:
            return STORE_AWAY
        return Admitted(digest, invited=True)

    async def watch(
        self, guests: Callable[[], Collection[bytes]], send_away: Callable[[Collection[bytes]], None]
    ) -> None:
        """Send guests away whose invitation was taken back, until cancelled.

        Args:
            guests: the hashes of tickets by which connected twins came in.
            send_away: ends the sessions of these.
        """
        while True:
            await asyncio.sleep(LOOK_S)
            if digests := list(guests()):
                try:
                    known = await self._store.hmget(INVITATIONS, [digest.hex() for digest in digests])
                except STORE_ERRORS:
                    continue  # nobody is sent away because the store is
                send_away([digest for digest, value in zip(digests, known, strict=True) if value is None])

    async def add(self, ticket: str, about: Ticket) -> None:
        """Let in whoever shows this ticket.

        Raises:
            TooMany: first some have to be taken back.
        """
        if await self._store.hlen(INVITATIONS) >= TICKETS_MAX:
            raise TooMany(f"there are {TICKETS_MAX} invitations: take some back with --revoke NAME")
        value = orjson.dumps({"for": about.name, "made": about.made_at_s, "until": about.until_s})
        await self._store.hset(INVITATIONS, hash_of(ticket).hex(), value)

    async def listed(self) -> list[tuple[Ticket, list[int]]]:
        """All invitations, the oldest first, with the twins that came."""
        guests: dict[str, list[int]] = {}
        for field in await self._store.hkeys(INVITED):
            digest, _, twin = field.decode().partition(":")
            guests.setdefault(digest, []).append(int(twin))
        found = [
            (ticket, sorted(guests.get(field.decode(), ())))
            for field, value in (await self._store.hgetall(INVITATIONS)).items()
            if (ticket := read_ticket(value)) is not None
        ]
        return sorted(found, key=lambda one: (one[0].made_at_s, one[0].name))

    async def guests(self, most: int) -> list[Guest] | None:
        """Who was invited and who of them is connected, the newest invitations first; `None` if the store is away."""
        try:
            listed = (await self.listed())[::-1][:most]
            return [Guest(ticket, twins, await self._connected(twins[:most])) for ticket, twins in listed]
        except STORE_ERRORS:
            return None

    async def _connected(self, twins: list[int]) -> list[int]:
        there = await asyncio.gather(*(self._store.exists(presence_key(twin)) for twin in twins))
        return [twin for twin, is_there in zip(twins, there, strict=True) if is_there]

    async def revoke(self, name: str) -> int:
        """Take back all invitations for somebody; how many there were."""
        everything = await self._store.hgetall(INVITATIONS)
        gone = [field for field, value in everything.items() if (one := read_ticket(value)) and one.name == name]
        if gone:
            guests = [one for one in await self._store.hkeys(INVITED) if one.partition(b":")[0] in gone]
            await self._store.hdel(INVITATIONS, *gone)
            await self._store.incr(TICKET_CHANGES)
            if guests:
                await self._store.hdel(INVITED, *guests)
        return len(gone)

    async def tell(self, about: About) -> None:
        """Let commands know about the relay that runs here."""
        await self._store.set(ABOUT, orjson.dumps(about))

    async def about(self) -> About | None:
        """What the relay said when it last started; `None` if none has run on this store."""
        value = await self._store.get(ABOUT)
        if value is None:
            return None
        fields = orjson.loads(value)
        return About(**{**fields, "registry": tuple(fields["registry"])})


def read_ticket(value: bytes | None) -> Ticket | None:
    """A value of the hash of invitations."""
    if value is None:
        return None
    fields = orjson.loads(value)
    return Ticket(fields["for"], fields["made"], fields["until"])
