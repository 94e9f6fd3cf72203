"""The steps of `rmb-peer join` for an invitation to a named network."""

from contextlib import suppress

from rmb_peer.commands.joining.chosen_name import save_chosen_name
from rmb_peer.commands.joining.directory import ANOTHER_NETWORK, SiteDirectory
from rmb_peer.commands.joining.enrolment import Enrolment, notes_for, opened, relay_facts, round_trip
from rmb_peer.commands.shared.relay_facts import ask_relay, facts_of
from rmb_peer.gateway.identity.registration import DesiredRecord, settle_own_record
from rmb_peer.protocol.directory.state import Directory
from rmb_peer.protocol.errors import BadRequest, LocalError, OtherError
from rmb_peer.protocol.invitation import Invitation
from rmb_peer.protocol.name_patterns import check_match, is_match
from rmb_peer.protocol.names import RELAYS_MAX, relay_of_url
from rmb_peer.protocol.twin import Twin
from rmb_peer.registry.base import Registry
from rmb_peer.registry.errors import NotAdmitted, RegistryRefused, RegistryUnavailable
from rmb_peer.registry.network.own_file import saved_site, write_own_file
from rmb_peer.registry.network.relays import addresses_of
from rmb_peer.registry.network_view import name_mismatch
from rmb_peer.registry.urls import network_key_of
from rmb_peer.runtime.configuration.site_files import own_file
from rmb_peer.runtime.files.directory_owner import as_owner

_FOR_MEMBERS = (
    "this invitation only gives the network's address to its members, and the network does not know this key. To "
    "replace a lost machine, add --mnemonic-file with its mnemonic. A new site needs `rmb-relay invite --for NAME`"
)
_NEW_ID = (
    "the network did not list this site, so its twin id is new. {}: change the rules and programs that use that id, "
    "and ask the operator for its groups and shares"
)
_ALREADY_MEMBER = (
    "this site was a member already, so it keeps its name and groups; `rmb-relay rename` and `rmb-relay group` change "
    "them. For another site, join with a new --folder"
)


class NoMember(BadRequest):
    """The network does not know the site's key, and the invitation admits no new site."""


async def enrol_in_network(site: SiteDirectory, invitation: Invitation, wanted_name: str | None) -> Enrolment:
    """Join the invitation's network, or update a member's settings. Raises the errors of `enrol`."""
    match (await relay_facts(site, invitation)).get("network"):
        case {"key": str(key)} if invitation.network_key is not None and key == invitation.network_key.hex():
            pass
        case _:
            raise OtherError(f"{site.relay} is not in the network of this invitation. Contact the sender")
    former = saved_site(file := own_file(site.file))
    former = former if former and former.account == site.identity.account else None
    chosen = None
    if invitation.names:
        kept = former.name if former and former.name and is_match(former.name, invitation.names) else None
        chosen = wanted_name or site.config.name or kept
    async with opened(site, site.config.registry_urls, (site.relay,), chosen) as registry:
        view = registry.network()
        assert view is not None and site.network_keys is not None
        view.keys = site.network_keys
        view.own_file = file
        known = await _own_twin(registry, site, invitation)
        if known is not None:
            await registry.excluded()  # loads the directory
            site.drop_relays(await _outdated_relays(site, invitation, view.directory))
        elif chosen and invitation.names:
            check_match(chosen, invitation.names)
        site.save_identity()
        notes = []
        try:
            wish = DesiredRecord(_relays_to_list(site, known, view.directory), site.config.no_update)
            twin = await settle_own_record(registry, site.identity, wish)
        except RegistryUnavailable as error:
            if known is None:
                raise
            twin = known
            notes = [f"the gateway will update this site's record later ({error.detail})"]
        if former is not None and former.twin_id != twin.id:
            notes.append(_NEW_ID.format(f"It was twin {former.twin_id}"))
        elif former is None and known is None and site.before is not None:
            notes.append(_NEW_ID.format("If it had one before"))
        round_trip_s = await round_trip(registry, site, known, twin)
        name = await registry.name_of(twin.id)
        if name is not None and invitation.names:
            save_chosen_name(site.file.parent, wanted_name, name)
        if name is not None and not site.config.no_update:
            with suppress(RegistryRefused, RegistryUnavailable):  # the gateway repeats it, and reports a failure
                await registry.put_name(site.identity.signer, name)
        if lost := name is None and view.own_site and view.own_site.name:
            notes.append(f"this site has lost the name {lost} to a later site: ask for `rmb-relay rename`")
        elif (wanted := wanted_name or site.config.name) not in (None, name):
            notes.append(name_mismatch(twin.id, name, wanted or ""))
        if known is not None and invitation.ticket is not None and not lost and (chosen or invitation.name) != name:
            notes.append(_ALREADY_MEMBER)
        added = [one.url for one in view.directory.relays.values() if one.name in wish.relays - site.config.relay_names]
        notes += notes_for(site, site.config.name, known, twin, follows_relays=True, added=added)
        site.network_keys = view.keys
        with as_owner(file.parent):
            if not write_own_file(file, view.own_entries()):
                notes.append(f"cannot write {file}, which keeps this site's id: make it writable, and join again")
        site.save(name if site.config.name and wanted_name == name else None)
        primary = view.directory.primary
        return Enrolment(
            twin.id, name, round_trip_s, tuple(notes), network=primary and primary.network, groups=view.own_groups
        )


async def _own_twin(registry: Registry, site: SiteDirectory, invitation: Invitation) -> Twin | None:
    """Return the site's record in the network; `None` if the site is new there.

    Raises:
        BadRequest: the site belongs to another registry, or is new and has no ticket.
    """
    is_upgrade = site.before is not None and network_key_of(site.before.registry) is None
    try:
        known = await registry.get_by_account(site.identity.account)
    except NotAdmitted:
        if is_upgrade:
            raise BadRequest(ANOTHER_NETWORK) from None
        raise
    if known is None and site.before is None and invitation.ticket is None:
        raise NoMember(_FOR_MEMBERS)
    if is_upgrade and site.before is not None:
        earlier = known
        if known is not None:
            with suppress(LocalError):  # its relay may have moved
                async with opened(site, site.before.registry_urls, site.before.relay) as former:
                    earlier = await former.get_by_account(site.identity.account) or known
        if known is None or earlier is None or earlier.id != known.id:
            raise BadRequest(ANOTHER_NETWORK)
    return known


def _relays_to_list(site: SiteDirectory, known: Twin | None, directory: Directory) -> frozenset[str]:
    """Return the configured relays, and those of the network that the site's gateway has added to its record."""
    added = frozenset() if known is None else known.relays & {relay.name for relay in directory.relays.values()}
    both = site.config.relay_names | added
    return both if len(both) <= RELAYS_MAX else site.config.relay_names


async def _outdated_relays(site: SiteDirectory, invitation: Invitation, directory: Directory) -> list[str]:
    """Return the site's URLs of retired relays, and the former ones of the invitation's relay."""
    others = [url for url in site.config.relay if url != site.relay]
    usable = {address.url for address in addresses_of(others, directory)}
    listed = {name: relay.key for relay in directory.relays.values() for name in (*relay.aliases, relay.name)}

    async def is_invited_relay(url: str) -> bool:
        if (name := relay_of_url(url)) in listed:
            return listed[name] == invitation.relay_key
        if invitation.tls_pin in site.config.trust().pins_of(name):
            return True
        with suppress(RegistryUnavailable):
            return facts_of(await ask_relay(url)).get("relay_key") == invitation.relay_key.hex()
        return False

    return [url for url in others if url not in usable or await is_invited_relay(url)]
