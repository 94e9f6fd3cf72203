"""The invitations of a named network, which are entries of its directory (spec directory 7).

An invitation is written once, and ends when any later entry takes its slot. No merge can therefore bring it back, and
the slot can be used again.
"""

import asyncio
import secrets
import time
from collections.abc import Callable, Iterable, Sequence
from typing import NamedTuple

import orjson

from relay.directory.identity import NetworkIdentity
from relay.directory.invitation_terms import KNOWN_LIMITS, SITE, Terms, seal, unseal
from relay.directory.store import PAGE, DirectoryStore
from relay.directory.writer import DirectoryWriter
from relay.network.invitation_migration import follow_rollback, migrate_invitations, unmigrated
from relay.network.peer_state import PeerState, PeerStates
from relay.network.pending_withdrawals import Withdrawal, record_withdrawal
from relay.routing_rules import Refusal
from relay.signin.admission import TICKETS_MAX, Admitted, not_admitted
from relay.signin.invitations import EXPIRED, USED, InvitationRecord, Invitations, ticket_digest
from relay.store import keys
from relay.store.answers import answer_of
from relay.store.client import Store
from rmb_peer.protocol.directory.entry import Version
from rmb_peer.protocol.directory.facts import INVITATIONS, PRIMARY_PLACE, Fact, Relay, Retirement, Slot, fact_of
from rmb_peer.protocol.directory.state import Directory
from rmb_peer.protocol.errors import BadRequest
from rmb_peer.protocol.invitation import OTHERS_MAX, OtherRelay
from rmb_peer.registry.errors import RegistryRefused, RegistryUnavailable

SLOTS_KEPT = 1000
"""Number of slots from which a new invitation takes that of an ended or expired one."""


class Held(NamedTuple):
    """An invitation in the directory, with the name of its slot and the version of its entry."""

    slot: str
    version: Version
    terms: Terms

    @property
    def ending(self) -> Slot:
        """The fact that ends this invitation."""
        return Slot(self.slot, "")


class InvitationSlots:
    """A decrypted copy of the channel, which never goes back. Without the network's secret key it stays empty."""

    def __init__(self, store: DirectoryStore, network: NetworkIdentity) -> None:
        self.slots: dict[str, Held | None] = {}
        self._store = store
        self.seed = network.seed
        self._directory = Directory()
        self._by_digest: dict[str, Held] = {}
        self._after = self._digest = self._epoch = 0
        self._reading = asyncio.Lock()

    async def read(self) -> dict[str, Held]:
        """Return the invitations that have not ended, by hash. Raises `RegistryUnavailable`."""
        async with self._reading:
            digest = (await self._store.digests([INVITATIONS]))[INVITATIONS]
            epoch = Directory(await self._store.get([PRIMARY_PLACE])).invitations_from
            if self.seed is not None and (digest, epoch) != (self._digest, self._epoch):
                await self._read_after(self._after, self.seed)
                if self._directory.digest(INVITATIONS) != digest:  # change numbers repeat if Redis went back
                    await self._read_after(0, self.seed)
                for slot, held in self.slots.items():
                    if held and max(held.version.epoch, held.terms.epoch) < epoch:
                        self.slots[slot] = None
                self._by_digest = {one.terms.digest: one for one in self.slots.values() if one}
                self._digest = digest
                self._epoch = epoch
        return self._by_digest

    async def _read_after(self, after: int, seed: bytes) -> None:
        more = True
        while more:
            numbered, after, more = await self._store.page(INVITATIONS, after)
            for _, entry in numbered:
                if self._directory.merge(entry):
                    terms = unseal(fact.sealed, seed) if isinstance(fact := fact_of(entry), Slot) else None
                    self.slots[entry.place.key] = terms and Held(entry.place.key, entry.version, terms)
        self._after = after


class NetworkInvitations(Invitations):
    """The invitations of all kinds. Methods may raise `RegistryUnavailable`, and those that write `RegistryRefused`."""

    def __init__(self, redis: Store, writer: DirectoryWriter, now_s: Callable[[], float] = time.time) -> None:
        super().__init__(redis, now_s)
        self._writer = writer
        self._slots = InvitationSlots(writer.store, writer.network)

    @property
    def _copy(self) -> InvitationSlots:
        if self._slots.seed != self._writer.network.seed:  # the signing key was replaced
            self._slots = InvitationSlots(self._writer.store, self._writer.network)
        return self._slots

    async def add(self, ticket: str, about: InvitationRecord) -> None:
        """Store an invitation for sites."""
        digest = ticket_digest(ticket, once=about.once).hex()
        times = (about.made_at_s, about.until_s)
        terms = Terms(digest, SITE, about.name, *times, about.once, about.site, about.groups)
        needs = tuple(limit for limit in sorted(KNOWN_LIMITS) if getattr(about, limit) is not None)
        await self.put(terms._replace(needs=needs, uses=about.uses, names=about.names))

    async def held(self) -> dict[str, Held]:
        """Return the invitations that have not ended, including expired and used ones, by hash."""
        return await self._copy.read()

    async def put(self, terms: Terms) -> None:
        """Store an invitation of any kind."""

        async def plan() -> Sequence[Fact]:
            await self._copy.read()
            slots = self._copy.slots
            now_s = self._now_s()
            free = [slot for slot, held in slots.items() if held is None or held.terms.is_over(now_s)]
            if len(slots) - len(free) >= TICKETS_MAX:
                raise RegistryRefused(f"there are {TICKETS_MAX} invitations: use `rmb-relay invite --revoke NAME`")
            slot = secrets.choice(free) if free and len(slots) >= SLOTS_KEPT else f"slot/{secrets.token_hex(8)}"
            return [Slot(slot, seal(terms, seed))] if (seed := self._writer.network.seed) else []

        try:
            await self._writer.change(plan)
        except BadRequest:
            raise RegistryRefused("the invitation is too large for the directory: give fewer groups") from None

    async def revoke(self, name: str, kind: str | None = None) -> int:
        """End the invitations with this name or pattern, of one kind or of all, and return their number."""

        async def plan() -> Sequence[Fact]:
            slots = await self._by_slot()
            slots |= {slot: terms for slot, terms in waiting.items() if slot not in self._copy.slots}
            return [Slot(slot, "") for slot, terms in slots.items() if is_meant(terms)][:PAGE]

        def is_meant(terms: Terms) -> bool:
            return name in (terms.name, terms.names) and kind in (None, terms.kind)

        waiting = await unmigrated(self._store)
        count = 0
        while ended := await self._writer.change(plan):
            count += len(ended)
        await record_withdrawal(self._store, self._writer, Withdrawal("revoke", name, kind or ""))
        for terms in filter(is_meant, waiting.values()):
            await answer_of(self._store.hdel(keys.INVITATIONS, terms.digest))
        return count

    async def migrate(self) -> None:
        """Move the invitations of `keys.INVITATIONS` into the directory. Only a running relay may do that."""
        await follow_rollback(self._store, self._writer, self._by_slot)
        await migrate_invitations(self._store, self._writer)

    async def _by_slot(self) -> dict[str, Terms]:
        return {one.slot: one.terms for one in (await self.held()).values()}

    async def find(self, digests_of: Callable[[str], Iterable[str]]) -> Held | None:
        """Return a ticket's invitation, even if it has expired. `digests_of` gives its possible hashes for a salt."""
        await self.migrate()  # Redis may have been unavailable at the start, or restored since
        restored, awaited = await self._awaited()  # first, so that what those relays have sent is read below
        held = await self._copy.read()
        salts = {one.terms.salt for one in held.values()}
        found = next((held[digest] for salt in salts for digest in digests_of(salt) if digest in held), None)
        if found and not KNOWN_LIMITS.issuperset(found.terms.needs):
            raise RegistryUnavailable("this invitation has limits that the relay does not know: upgrade the relay")
        if found and awaited and found.version <= restored:
            raise RegistryUnavailable(
                f"this relay was restored, and has not yet heard from {', '.join(awaited)} whether the invitation is "
                "revoked. Its operator can create a new one, or remove a lost relay with `rmb-relay relays remove`"
            )
        return found

    async def _awaited(self) -> tuple[Version, list[str]]:
        """Return the latest version at the last restore, and the relays that have not been copied since."""
        if (stored := await answer_of(self._store.get(keys.NETWORK_RESTORED))) is None:
            return Version(0, 0), []
        fields = orjson.loads(stored)
        states = (await PeerStates(self._store).read()).peers
        others = set(map(bytes.fromhex, fields["relays"])) - {self._writer.relay_key}
        unheard = [key for key in others if not states.get(key, PeerState()).current_s]
        places = (fact.place for key in unheard for fact in (Relay(key, ""), Retirement(key)))
        relays = Directory(await self._writer.store.get(places)).relays
        return Version(*fields["version"]), sorted(relay.name for relay in relays.values())

    async def for_site(self, ticket: str) -> Terms | Refusal:
        """Return the terms with which a ticket admits a new site now."""
        if (found := await self.find(lambda _: site_digests(ticket))) is None:
            return not_admitted("this invitation is revoked or not known: ask the relay's operator for another")
        if found.terms.is_over(self._now_s()):
            return EXPIRED
        if (uses := found.terms.uses) is not None and len(
            (await self._writer.store.invited([found.terms.digest]))[0]
        ) >= uses:
            return not_admitted(f"this invitation is used up ({uses} of {uses}): ask the relay's operator for another")
        return USED if found.terms.once and await self.is_used(found.terms) else found.terms

    async def admit(self, twin: int | None, ticket: str, account: bytes | None = None) -> Admitted | Refusal:
        """Admit the holder of an invitation that a site can still use. Only joining uses it up."""
        terms = await self.for_site(ticket)
        return terms if isinstance(terms, Refusal) else Admitted(bytes.fromhex(terms.digest), invited=True)

    async def is_used(self, terms: Terms) -> bool:
        """Return whether a site has joined with an invitation."""
        return terms.was_used or any(await self._writer.store.invited([terms.digest], 1))

    async def listed(self) -> list[tuple[InvitationRecord, list[int]]]:
        """Return all invitations, oldest first, each with the sites that have joined with it."""
        # those that are not migrated yet
        found = await super().listed()
        earlier = await self._guests_by_digest()
        held = await self._copy.read()
        for (_, _, one), twins in zip(held.values(), await self._writer.store.invited(list(held)), strict=True):
            record = InvitationRecord(
                one.name,
                one.made_at_s,
                one.until_s,
                one.once,
                site=one.site,
                groups=one.groups,
                uses=one.uses,
                names=one.names,
            )
            found.append((record, sorted({*twins, *earlier.get(one.digest, ())})))
        return sorted(found, key=lambda one: (one[0].made_at_s, one[0].name))


def site_digests(ticket: str) -> list[str]:
    """Return the hashes under which a site's invitation with this ticket may be stored."""
    return [ticket_digest(ticket, once=once).hex() for once in (False, True)]


def other_relays(directory: Directory, own_key: bytes) -> tuple[OtherRelay, ...]:
    """Return the further relays for an invitation. One without the network's key must not see a relay's ticket."""
    relays = (one for one in directory.relays.values() if one.has_key and one.key != own_key)
    return tuple(OtherRelay(one.url, one.key, one.tls_pin) for one in relays)[:OTHERS_MAX]
