"""Invitations: named tickets with an expiry, which `rmb-relay invite` stores in the relay's Redis.

Redis records which twins used an invitation before it expired. These twins can still connect with it afterwards, until
the operator revokes it.

Like the ticket file, Redis holds only the hash of a ticket, so a copy of the data grants no access.
"""

import asyncio
import dataclasses
import hashlib
import re
import unicodedata
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from dataclasses import asdict, dataclass
from typing import Any

import orjson

from relay.routing_rules import Refusal
from relay.signin.admission import TICKETS_MAX, Admitted, hash_of, not_admitted
from relay.store.client import STORE_ERRORS, Store
from relay.store.keys import (
    ABOUT,
    FORMER_KEYS,
    INVITATIONS,
    INVITED,
    INVITED_ONCE,
    REGISTRY_NAMES,
    TICKET_CHANGES,
    TICKET_HOLDERS,
    presence_key,
)
from rmb_peer.protocol.errors import LocalError
from rmb_peer.protocol.site_names import SITE_NAME_CHARS_MAX, is_site_name
from rmb_peer.registry.errors import RegistryUnavailable

LOOK_S = 3.0
"""Seconds between checks for revoked invitations. A twin whose invitation was revoked is disconnected.

The ticket file is checked for changes at the same interval.
"""

STORE_AWAY = Refusal("store", "this relay's Redis is unavailable: try again later", 503, retry_after_ms=5000)

USED = not_admitted(
    "this invitation is for one twin and has been used: use that twin's mnemonic, or ask the relay's operator for "
    "another invitation"
)

UNKNOWN = not_admitted("this ticket is not known to the relay: ask its operator for another")

EXPIRED = not_admitted("this invitation has expired: ask the relay's operator for another")

UNNAMED = "guests"
"""The name under which an invitation without `--for` is listed and revoked."""


class TooMany(LocalError):
    """Error raised when the maximum number of invitations is reached."""


@dataclass(frozen=True, slots=True)
class InvitationRecord:
    """The metadata of an invitation.

    Attributes:
        name: the name of the invitee.
        made_at_s: creation time, in Unix seconds.
        until_s: expiry time, in Unix seconds; `None` for never.
        once: whether it admits only the first twin that uses it.
        site, groups: the name and the groups that it gives to a site of a named network.
        uses, names: in a named network, how many sites it admits, and the pattern for the names that they choose.
    """

    name: str
    made_at_s: int
    until_s: int | None
    once: bool = False
    site: str | None = dataclasses.field(default=None, kw_only=True)
    groups: tuple[str, ...] = dataclasses.field(default=(), kw_only=True)
    uses: int | None = dataclasses.field(default=None, kw_only=True)
    names: str | None = dataclasses.field(default=None, kw_only=True)

    def is_used_up(self, twins: Collection[int]) -> bool:
        """Return whether the invitation admits no twins besides those that have used it."""
        return bool(twins) if self.once else self.uses is not None and len(twins) >= self.uses

    def is_over(self, now_s: float) -> bool:
        """Return whether the invitation has expired, so that it admits no new twins."""
        return self.until_s is not None and self.until_s <= now_s


@dataclass(frozen=True, slots=True)
class InvitationUsage:
    """An invitation, the twins that have used it, those of them that are connected, and their site names."""

    ticket: InvitationRecord
    twins: list[int]
    connected: list[int]
    names: Mapping[int, str] = dataclasses.field(default_factory=dict, kw_only=True)


@dataclass(frozen=True, slots=True)
class RelayDescription:
    """Information that a relay stores about itself in Redis, for the `rmb-relay` commands.

    Attributes:
        url: the URL at which gateways reach the relay, as far as it knows.
        key: its public key, in hex.
        registry: URLs of its registry, if that is external.
        admission: its admission mode.
        at_home: whether no name is configured, so that only this machine can find the relay.
        tls_pin: the pin of its TLS key, if its certificate is self-signed.
        registry_pin: the pin of the external registry's TLS key, if it has one.
    """

    url: str
    key: str
    registry: tuple[str, ...]
    admission: str
    at_home: bool
    tls_pin: str | None = None
    registry_pin: str | None = None


class Invitations:
    """The invitations stored in a relay's Redis."""

    def __init__(self, store: Store, now_s: Callable[[], float]) -> None:
        """Use `store` for the invitations; `now_s` returns Unix seconds."""
        self._store: Any = store
        self._now_s = now_s

    async def admit(self, twin: int | None, ticket: str, account: bytes | None = None) -> Admitted | Refusal:
        """Admit a twin if its ticket is a valid invitation; otherwise return a `Refusal`.

        The twin is recorded as a user of that invitation. `twin` is None for a client that has no id yet.
        `account` is the client's proven account, with which it uses up a single-use invitation before it gets an id.
        """
        digests = ticket_digest(ticket, once=False), ticket_digest(ticket, once=True)
        try:
            shared, single = await self._store.hmget(INVITATIONS, [digest.hex() for digest in digests])
            found = read_ticket(shared or single)
            digest = digests[shared is None]
            if found is None:
                return UNKNOWN
            if twin is None or not await self._store.hexists(INVITED, _guest(digest, twin)):
                if found.is_over(self._now_s()):
                    return EXPIRED
                if found.once and not await self._use_once(digest, twin, account):
                    return USED
                if twin is not None:
                    await self._store.hsetnx(INVITED, _guest(digest, twin), int(self._now_s()))
        except STORE_ERRORS:
            return STORE_AWAY
        return Admitted(digest, invited=True)

    async def give_names(self) -> None:
        """Let the invitations from before a network give the site names that their texts suggest."""
        used = {guest.partition(b":")[0] for guest in await self._store.hkeys(INVITED)}
        for digest, value in (await self._store.hgetall(INVITATIONS)).items():
            if digest not in used and (one := read_ticket(value)) and one.name != UNNAMED:
                named = dataclasses.replace(one, site=site_name_for(one.name))
                await self._store.hset(INVITATIONS, digest, _encode(named))

    async def _use_once(self, digest: bytes, twin: int | None, account: bytes | None) -> bool:
        """Give an unused single-use invitation to this client, atomically; return false if another client has it.

        A client with neither account nor id only reads the registry, and does not use the invitation up.
        """
        names = [str(name).encode() for name in (account.hex() if account else None, twin) if name]
        if names:
            await self._store.hsetnx(INVITED_ONCE, digest.hex(), names[0])
        holder = await self._store.hget(INVITED_ONCE, digest.hex())
        return holder in names if names else holder is None

    async def watch(
        self, guests: Callable[[], Collection[bytes]], send_away: Callable[[Collection[bytes]], None]
    ) -> None:
        """Periodically disconnect the twins whose invitation has been revoked. Runs until the task is cancelled.

        Args:
            guests: returns the ticket hashes with which the connected twins were admitted.
            send_away: closes the sessions that were admitted with the given hashes.
        """
        while True:
            await asyncio.sleep(LOOK_S)
            if digests := list(guests()):
                try:
                    known = await self._store.hmget(INVITATIONS, [digest.hex() for digest in digests])
                except STORE_ERRORS:
                    continue  # a Redis outage must not disconnect twins
                send_away([digest for digest, value in zip(digests, known, strict=True) if value is None])

    async def add(self, ticket: str, about: InvitationRecord) -> None:
        """Store an invitation, which admits twins that present this ticket.

        Raises:
            TooMany: the maximum is reached; some invitations must be revoked first.
        """
        if await self._store.hlen(INVITATIONS) >= TICKETS_MAX:
            raise TooMany(f"there are {TICKETS_MAX} invitations: revoke some with --revoke NAME")
        await self._store.hset(INVITATIONS, ticket_digest(ticket, once=about.once).hex(), _encode(about))

    async def listed(self) -> list[tuple[InvitationRecord, list[int]]]:
        """Return all invitations, oldest first, each with the twins that have used it."""
        guests = await self._guests_by_digest()
        found = [
            (ticket, sorted(guests.get(field.decode(), ())))
            for field, value in (await self._store.hgetall(INVITATIONS)).items()
            if (ticket := read_ticket(value)) is not None
        ]
        return sorted(found, key=lambda one: (one[0].made_at_s, one[0].name))

    async def _guests_by_digest(self) -> dict[str, list[int]]:
        guests: dict[str, list[int]] = {}
        for field in await self._store.hkeys(INVITED):
            digest, _, twin = field.decode().partition(":")
            guests.setdefault(digest, []).append(int(twin))
        return guests

    async def guests(self, most: int) -> list[InvitationUsage] | None:
        """Return up to `most` invitations, newest first, with the twins that used each; `None` if Redis is down."""
        try:
            listed = (await self.listed())[::-1][:most]
            names = await self.site_names([one for _, twins in listed for one in twins[:most]])
            return [
                InvitationUsage(ticket, twins, await self._connected(twins[:most]), names=names)
                for ticket, twins in listed
            ]
        except (*STORE_ERRORS, RegistryUnavailable):
            return None

    async def site_names(self, twins: list[int]) -> dict[int, str]:
        """Return the names of those of the twins that have one in a registry that this relay hosts."""
        stored = await self._store.hmget(REGISTRY_NAMES, list(map(str, twins))) if twins else []
        return {twin: str(orjson.loads(one)["name"]) for twin, one in zip(twins, stored, strict=True) if one}

    async def _connected(self, twins: list[int]) -> list[int]:
        there = await asyncio.gather(*(self._store.exists(presence_key(twin)) for twin in twins))
        return [twin for twin, is_there in zip(twins, there, strict=True) if is_there]

    async def still_open(self, twins: list[int]) -> list[str]:
        """Return the names of the invitations that the twins presented last, and that still admit new twins."""
        digests = [digest for digest in await self._store.hmget(TICKET_HOLDERS, twins) if digest]
        found = map(read_ticket, await self._store.hmget(INVITATIONS, digests) if digests else ())
        return sorted({one.name for one in found if one and not one.once and not one.is_over(self._now_s())})

    async def revoke(self, name: str) -> int:
        """Revoke all invitations with this name, and return their number."""
        everything = await self._store.hgetall(INVITATIONS)
        gone = [field for field, value in everything.items() if (one := read_ticket(value)) and one.name == name]
        if gone:
            guests = [one for one in await self._store.hkeys(INVITED) if one.partition(b":")[0] in gone]
            await self._store.hdel(INVITATIONS, *gone)
            await self._store.incr(TICKET_CHANGES)
            await self._store.hdel(INVITED_ONCE, *gone)
            if guests:
                await self._store.hdel(INVITED, *guests)
        return len(gone)

    async def tell(self, about: RelayDescription) -> None:
        """Store the running relay's URL, public key, registry and admission mode in Redis.

        Subcommands of `rmb-relay`, such as `invite`, read them from there.
        """
        with suppress(ValueError, KeyError, TypeError):  # a damaged description is just replaced
            if (former := await self.about()) and former.key != about.key:
                await self._store.sadd(FORMER_KEYS, former.key)
        fields = {name: value for name, value in asdict(about).items() if value is not None}
        await self._store.set(ABOUT, orjson.dumps(fields))

    async def about(self) -> RelayDescription | None:
        """Return the description that the relay stored at its last start; `None` if no relay has used this Redis."""
        value = await self._store.get(ABOUT)
        if value is None:
            return None
        fields = orjson.loads(value)
        return RelayDescription(**{**fields, "registry": tuple(fields["registry"])})


def read_ticket(value: bytes | None) -> InvitationRecord | None:
    """Decode an invitation from its JSON value in Redis; return None if the value is missing."""
    if value is None:
        return None
    fields = orjson.loads(value)
    terms = {"site": fields.get("site"), "groups": tuple(fields.get("groups", ()))}
    return InvitationRecord(fields["for"], fields["made"], fields["until"], fields.get("once", False), **terms)


def _encode(about: InvitationRecord) -> bytes:
    fields = {"for": about.name, "made": about.made_at_s, "until": about.until_s, "once": about.once}
    return orjson.dumps(fields | ({"site": about.site, "groups": about.groups} if about.site or about.groups else {}))


def _guest(digest: bytes, twin: int) -> str:
    return f"{digest.hex()}:{twin}"


def site_name_for(text: str) -> str | None:
    """Derive a site name from free text, as `sao-paulo` from `São Paulo`; return None if no valid name results."""
    letters = "".join(
        char for char in unicodedata.normalize("NFKD", text.casefold()) if not unicodedata.combining(char)
    )
    name = "-".join(re.findall(r"[^\W_]+", letters))[:SITE_NAME_CHARS_MAX].rstrip("-")
    return name if is_site_name(name) else None


def ticket_digest(ticket: str, *, once: bool) -> bytes:
    """Return the hash under which an invitation is stored.

    Single-use invitations have another hash function. So an older relay, which would admit any number of twins with
    them, does not find them.
    """
    return hashlib.blake2s(hash_of(ticket)).digest() if once else hash_of(ticket)
