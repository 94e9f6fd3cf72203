"""The changes that an operator makes to partnerships, at the primary."""

import secrets
import time
from collections.abc import Sequence
from contextlib import aclosing
from functools import partial
from http import HTTPStatus
from typing import NamedTuple

from relay.directory.arrivals import OWN, values_of
from relay.directory.partner_addresses import check_partner_relay, looks_private
from relay.directory.store import PAGE
from relay.directory.writer import DirectoryWriter
from relay.network.changes import SiteChanges, unchanged
from relay.network.invitations import other_relays
from relay.network.listing import has_members
from relay.network.partners.client import PartnerClient
from relay.network.partners.exports import Coverage, write_all
from relay.network.partners.handshake import (
    beginning,
    check_name,
    ending,
    has_begun,
    pinned_keys,
    propose,
    read_acceptance,
)
from relay.network.partners.invitations import ASK_AGAIN, PartnerInvitations, partnership_of
from relay.network.partners.link_state import OTHER_PARTNERSHIP, LinkState, LinkStates
from relay.network.pending_withdrawals import OTHERS_UNCHANGED, RECORDED, Withdrawal, record_withdrawal
from relay.network.since_restore import restored_version, were_lost
from relay.store.client import Store
from rmb_peer.protocol.directory.facts import Fact, fact_of
from rmb_peer.protocol.directory.fields import COMMON
from rmb_peer.protocol.directory.keys import NetworkKeys
from rmb_peer.protocol.directory.partner_facts import SHARED_MAX, Partner, PartnerRelay, Share
from rmb_peer.protocol.directory.state import Directory
from rmb_peer.protocol.errors import BadRequest, InvalidSignature, LocalError
from rmb_peer.protocol.invitation import Invitation
from rmb_peer.protocol.names import relay_of_url
from rmb_peer.protocol.site_names import is_site_name, twin_label
from rmb_peer.registry.errors import RegistryRefused, RegistryUnavailable
from rmb_peer.registry.http import Reply
from rmb_peer.registry.network.referrals import successors
from rmb_peer.registry.network.relay_entries import send_invited
from rmb_peer.runtime.display.error_text import without_wire_prefix

_TICKET_BYTES = 16


class Shared(NamedTuple):
    """The result of `share` for a site (its id) or a group (its name).

    Attributes:
        is_exported: whether the partner gets this site now; false for a group.
    """

    what: int | str
    label: str
    is_changed: bool
    is_exported: bool = False


def _no_partner(name: str, *, has_ended: bool) -> RegistryRefused:
    reason = f"the partnership with {name} has ended" if has_ended else f"the network has no partner {name}"
    return RegistryRefused(f"{reason}: see `rmb-relay partner list`. {RECORDED}")


class PartnerChanges:
    """Changes partnerships. Methods raise `RegistryRefused`, or `RegistryUnavailable` if Redis is unavailable."""

    def __init__(self, redis: Store, writer: DirectoryWriter) -> None:
        """Write with `writer`, whose directory is in `redis`."""
        self._writer = writer
        self._network = writer.network
        self._sites = SiteChanges(redis, writer)
        self._redis = redis
        self._invitations = PartnerInvitations(redis, writer)
        self._directory = Directory()
        self._after = 0

    async def _read(self) -> Directory:
        await self._writer.check_primary()
        _, self._after = await self._writer.store.catch_up(self._directory, COMMON, self._after)
        return self._directory

    async def invite(self, name: str, until_s: int | None, *, is_private: bool = False) -> Invitation:
        """Return an invitation for the network that will be called `name` here."""
        check_name(directory := await self._read(), self._network, name)
        if (own := directory.relays.get(self._writer.relay_key)) is None:
            raise RegistryRefused("the directory does not list this relay yet: see `rmb-relay relays`")
        ticket = secrets.token_urlsafe(_TICKET_BYTES)
        network = self._network
        is_private = is_private or looks_private(own.name)
        await self._invitations.add(ticket, name, int(time.time()), until_s, is_private=is_private)
        return Invitation(
            own.url,
            own.key,
            name=network.name,
            tls_pin=own.tls_pin,
            network_key=network.key,
            known=network.known,
            partner_ticket=ticket,
            others=other_relays(directory, own.key),
        )

    async def join(
        self, invitation: Invitation, name: str | None = None, *, is_private: bool = False
    ) -> tuple[Partner, bool]:
        """Accept an invitation, and return the partner and whether it is new. A repetition is safe."""
        is_private = is_private or looks_private(relay_of_url(invitation.relay))
        reasons = []
        choices = invitation.choices()
        for choice in choices:
            try:
                return await self._join_at(choice, name, is_private, choices)
            except RegistryRefused as error:
                reasons.append(error.detail)
        raise RegistryRefused("; ".join(dict.fromkeys(reasons)))

    async def _join_at(
        self, invitation: Invitation, name: str | None, is_private: bool, choices: list[Invitation]
    ) -> tuple[Partner, bool]:
        """Join at one relay. If it was removed, add its successors to `choices` before raising."""
        directory = await self._read()
        network = self._network
        if (ticket := invitation.partner_ticket) is None or (key := invitation.network_key) is None:
            kind = "site" if invitation.relay_ticket is None else "relay"
            raise RegistryRefused(f"this invitation is for a {kind}, not for a partner: {ASK_AGAIN}")
        if key == network.key:
            raise RegistryRefused("this invitation is from this network: the other network's operator joins with it")
        relay = PartnerRelay(key, invitation.relay_key, invitation.relay, invitation.tls_pin, (0, 0))
        partner = Partner(key, "", partnership_of(ticket), is_private=is_private)
        if has_begun(directory, partner):
            return directory.partners.known[key], False
        partner = partner._replace(name=self._name_for(key, name, invitation.name))
        if (signer := network.signer()) is None:
            raise RegistryRefused(f"this relay was invited without the key of {network.name}: use another relay")
        try:
            check_partner_relay(directory, partner, relay)
            async with aclosing(PartnerClient()) as client:
                body = propose(signer, directory, key, ticket, network.key)

                async def send(pin: str | None) -> Reply:
                    return (await client.post(relay._replace(tls_pin=pin), "", body, is_private=partner.is_private))[0]

                get = partial(client.get_unverified, relay, is_private=partner.is_private)
                reply = await send_invited(invitation, send, get)
                if reply.status != HTTPStatus.OK:
                    choices += await successors(invitation, choices, get)
                    raise BadRequest(f"{relay.name} answered {reply.status}: {reply.error or 'it accepts no partners'}")
            keys = pinned_keys(directory, invitation.keys or NetworkKeys(key))
            extract = read_acceptance(reply.body, partner, keys, network.key)
        except RegistryUnavailable as error:
            raise unchanged(error.detail, "It is safe to repeat this command") from None
        except (BadRequest, InvalidSignature, LocalError) as error:
            raise RegistryRefused(without_wire_prefix(str(error))) from None

        async def plan() -> Sequence[Fact]:
            return beginning(await self._read(), network, partner, extract)

        await write_all(self._writer, plan)
        return partner, True

    def _name_for(self, key: bytes, chosen: str | None, suggested: str | None) -> str:
        """Return a new partner's name. It cannot itself choose that of a former one, which rules may still allow."""
        partners = self._directory.partners
        name = chosen or (partners.known[key].name if key in partners.known else suggested)
        if name is None or not is_site_name(name):
            raise RegistryRefused("the invitation has no usable name for its network: give --name")
        if chosen is None and (name == self._network.name or ((had := partners.named(name)) and had.key != key)):
            raise RegistryRefused(f"the name {name} is or was in use here: give the partner another with --name")
        check_name(self._directory, self._network, name, key)
        return name

    async def share(self, name: str, words: Sequence[int | str], *, is_shared: bool) -> tuple[list[Shared], int]:
        """Share sites and groups with a partner, or stop that. Also return how many sites it gets now."""
        results: dict[int | str, Shared] = {}
        exported: set[int] = set()

        async def plan() -> Sequence[Fact]:
            partners = (await self._read()).partners
            key = self._partner(name, may_be_dormant=not is_shared).key
            shares = dict(partners.shares.get(key, {}))
            facts = list[Fact]()
            for word in words:
                what, label = await self._find(word, shares, is_shared)
                if is_changed := (what in shares and shares[what].is_shared) != is_shared:
                    shares[what] = Share(key, what, is_shared)
                    facts.append(shares[what])
                results.setdefault(what, Shared(what, label, is_changed))
            exports = await Coverage(self._writer.store, partners).exports(key, shares.values())
            if is_shared and facts and exports.over_limit:
                reason = f"a partner can get {SHARED_MAX} sites at a time"
                raise unchanged(reason, f"Share {exports.over_limit} fewer")
            exported.clear()
            exported.update(exports.shared)
            return [*facts, *exports.facts] if partners.is_active(key) else facts

        known = (await self._read()).partners
        if not is_shared:
            await self._unshare_unknown(name, words)
        before = dict(known.exports.get(key := self._partner(name, may_be_dormant=not is_shared).key, {}))
        await write_all(self._writer, plan)
        named = await Coverage(self._writer.store, known).sites(results)
        after = (await self._read()).partners.exports.get(key, {})
        kept = [one for one in sorted(named & before.keys()) if after.get(one) == before[one]]
        await self._restate(key, [one.what for one in results.values() if not one.is_changed], kept)
        count = len(exported) if known.is_active(key) else 0
        return [one._replace(is_exported=one.what in exported) for one in results.values()], count

    async def _unshare_unknown(self, name: str, words: Sequence[int | str]) -> None:
        """Like `SiteChanges.withdraw_unknown`, also for an unknown group or partner."""
        partners = self._directory.partners
        if (partner := partners.named(name)) is None or not (partner.is_active or partner.is_dormant(time.time())):
            for word in words:
                await record_withdrawal(self._redis, self._writer, Withdrawal("unshare", word, name))
            raise _no_partner(name, has_ended=partner is not None)
        errors = []
        for word in words:
            try:
                await self._unshare_if_unknown(partner, word)
            except RegistryRefused as error:
                errors.append(error.detail)
        if errors:
            raise RegistryRefused(". ".join(errors) + OTHERS_UNCHANGED * (len(errors) < len(words)))

    async def _unshare_if_unknown(self, partner: Partner, word: int | str) -> None:
        shares = self._directory.partners.shares.get(partner.key, {})
        if isinstance(word, str):
            group = word.removeprefix("@")
            if group in shares or await has_members(self._writer.store, group):
                return
            if word.startswith("@"):
                await record_withdrawal(self._redis, self._writer, Withdrawal("unshare", word, partner.name))
                raise RegistryRefused(f"the network has no group {group}: see `rmb-relay group list`. {RECORDED}")
        if word not in shares or not shares[word].is_shared:
            ended = partial(Share, partner.key, is_shared=False)
            await self._sites.withdraw_unknown([word], ended, "unshare", partner.name)

    async def _restate(self, key: bytes, named: Sequence[int | str], twin_ids: Sequence[int]) -> None:
        """Sign shares and exports again. After a restore, the partner or a gateway may hold later versions of them."""
        left = [*((True, one) for one in named), *((False, one) for one in twin_ids)]

        async def plan() -> Sequence[Fact]:
            partners = (await self._read()).partners
            shares = partners.shares.get(key, {})
            exports = partners.exports.get(key, {})
            return [
                shares.get(one, Share(key, one, is_shared=False)) if is_share else exports[int(one)]
                for is_share, one in left[:PAGE]
                if is_share or one in exports
            ]

        while left:
            await self._writer.change(plan)
            del left[:PAGE]

    async def _find(self, word: int | str, shares: dict[int | str, Share], is_shared: bool) -> tuple[int | str, str]:
        """Return the site or group that a word stands for, and its label."""
        store = self._writer.store
        if isinstance(word, str) and (word.startswith("@") or await store.holder(word) is None):
            group = word.removeprefix("@")
            if await has_members(store, group) or (group in shares and not is_shared):
                return group, f"@{group}"
            if word.startswith("@"):
                raise unchanged(f"the network has no group {group}", "`rmb-relay group list` lists the groups")
        twin, _ = await self._sites.find(word)
        part = await store.about_site(twin)
        if part.site(twin) is None and (is_shared or twin not in shares):
            reason = f"twin {twin} was removed" if twin in part.removed else f"the network has no twin {twin}"
            raise unchanged(reason, "`rmb-relay sites` lists the sites")
        return twin, twin_label(twin, {twin: name} if (name := part.name_of(twin)) else {})

    async def end(self, name: str) -> tuple[bool, int]:
        """End a partnership and revoke invitations to it. Return whether that is news, and their number.

        `name` may also be the partner's key in hex.
        """
        partners = (await self._read()).partners
        if partner := partners.named(name):
            await self._check_not_replaced(partner)
        partner = partner or next((one for one in partners.known.values() if one.key.hex() == name), None)
        subject = name
        if partner and (partner.is_active or partner.may_resume):  # a lost successor with its name is not meant
            subject = partner.key.hex()
            name = partner.name
        await record_withdrawal(self._redis, self._writer, Withdrawal("end", subject))
        revoked = await self._invitations.revoke(name)
        if partner is None:
            if not revoked:
                raise _no_partner(name, has_ended=False)
            return False, revoked

        async def plan() -> Sequence[Fact]:
            return ending(await self._read(), partner)

        async def again() -> Sequence[Fact]:
            return [(await self._read()).partners.known[partner.key]]

        await write_all(self._writer, plan)
        if not (partner.is_active or partner.may_resume):  # a restore may have lost a later partnership
            await self._writer.change(again)
        return partner.is_active or partner.may_resume, revoked

    async def _check_not_replaced(self, partner: Partner) -> None:
        """Reject a name whose change of partnership a restore had lost: a repeated command may mean the former one."""
        if partner.is_active and (await self._has_returned(partner) or await self._is_successor_missing(partner)):
            reason = f"the partnership with {partner.name} has replaced another since the backup that was restored"
            raise unchanged(reason, f"To end the present one too, give its key, {partner.key.hex()}")

    async def _has_returned(self, partner: Partner) -> bool:
        """Return whether a partnership was lost in a restore, and has replaced another with its name on its return."""
        store = self._writer.store
        if not await were_lost(self._redis, store, [partner.place]):
            return False
        places = [one.place for one in self._directory.partners.known.values() if one.name == partner.name]
        last_values = {
            fact.invitation: (fact, value.origin)
            for values in await values_of(self._redis, await store.get(places))
            for value in values
            if isinstance(fact := fact_of(value.entry), Partner) and fact.invitation != partner.invitation
        }
        return any(fact.is_active or origin != OWN for fact, origin in last_values.values())

    async def _is_successor_missing(self, partner: Partner) -> bool:
        """Return whether a partnership is the backup's, and the partner states another that has not returned yet.

        A backup has no link states. Once the partner has confirmed this partnership, it cannot delay the end.
        """
        restored = await restored_version(self._redis)
        held = self._directory.get(partner.place)
        if restored is None or held is None or restored < held.version:
            return False
        state = (await LinkStates(self._redis).read()).get(partner.key, LinkState())
        return state.error == OTHER_PARTNERSHIP and not state.contact_s

    def _partner(self, name: str, *, may_be_dormant: bool = False) -> Partner:
        if (partner := self._directory.partners.named(name)) is None:
            advice = "An invited network must run `rmb-relay partner join` first; see `rmb-relay partner list`"
            raise unchanged(f"the network has no partner {name}", advice)
        if partner.is_dormant(time.time()):
            if not may_be_dormant:
                advice = f"`rmb-relay partner end {name}` makes that final; `rmb-relay partner invite` begins a new one"
                raise unchanged(f"{name} has ended the partnership", advice)
        elif not partner.is_active:
            raise unchanged(f"the partnership with {name} has ended", "`rmb-relay partner invite` begins a new one")
        return partner
