"""The network steps of `rmb-peer join`: checks the relay, registers the twin and its name, and sends a test message."""

import shlex
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, replace
from typing import Any

from rmb_peer.commands.joining.directory import SiteDirectory
from rmb_peer.commands.shared.relay_facts import ask_relay, facts_of, greet_ourselves
from rmb_peer.gateway.configuration.config import GatewayConfig
from rmb_peer.gateway.identity.registration import DesiredRecord, settle_own_record
from rmb_peer.protocol.errors import BadRequest, LocalError, OtherError
from rmb_peer.protocol.invitation import Invitation
from rmb_peer.protocol.names import relay_of_url
from rmb_peer.protocol.site_names import is_site_name
from rmb_peer.protocol.twin import Twin
from rmb_peer.registry.base import Registry
from rmb_peer.registry.credentials import Credentials
from rmb_peer.registry.errors import NotAdmitted, RegistryRefused
from rmb_peer.registry.opening import open_registry
from rmb_peer.registry.urls import parse_registry_url, scheme_of
from rmb_peer.sdk.direct import DirectClient


@dataclass(frozen=True, slots=True)
class Enrolment:
    """The result of joining a relay.

    Attributes:
        twin: the site's twin id.
        name: the site's name, if it has one.
        round_trip_s: the time that the test message took.
        notes: what the user should know or do next.
        is_registry_public: whether the registry listed its twins to a request without credentials.
        network: the name of the named network, if it is one.
        groups: the site's groups in that network.
        store_warnings: the topic and text of each warning about the site's Redis.
    """

    twin: int
    name: str | None
    round_trip_s: float
    notes: tuple[str, ...]
    is_registry_public: bool = False
    network: str | None = None
    groups: Sequence[str] = ()
    store_warnings: tuple[tuple[str, str], ...] = ()


async def enrol(site: SiteDirectory, invitation: Invitation, name: str | None) -> Enrolment:
    """Join the invitation's relay, and save the site's files once the relay has accepted the connection.

    The site's name is the first of: `name`, the one that it already has, the invitation's.

    Raises:
        BadRequest: a name other than the invitation's is taken, or the relay uses another registry than the site.
        LocalError: the relay or the registry is unreachable or rejects the site.
        RelayUnavailable: the relay rejects the connection.
        OSError: a file cannot be written.
    """
    await relay_facts(site, invitation)
    async with (
        _naming_the_host(site, invitation),
        opened(site, site.config.registry_urls, site.config.relay) as registry,
    ):
        known = await registry.get_by_account(site.identity.account)
        if site.before is not None and site.before.relay_names != site.config.relay_names:
            known = known or await register(registry, site, site.before)
            await _check_same_registry(site, invitation, known)
        suggested = invitation.name if is_site_name(invitation.name) else None
        chosen = name or site.config.name or (await registry.name_of(known.id) if known else None)
        name = chosen or suggested
        notes = []
        if name and (owner := await registry.get_by_name(name)) and (known is None or owner.id != known.id):
            taken = (
                f"the name {name} belongs to twin {owner.id}: choose another with --name. If this machine replaces "
                "that site, join in a new directory and give its saved mnemonic with --mnemonic-file"
            )
            if chosen:
                raise BadRequest(taken)
            # several guests may share an invitation
            name = None
            notes = [f"this site has no name, because {taken}"]
        site.save_identity()
        twin = await register(registry, site, site.config)
        if _host_without_ticket(site, invitation) and await registry.get(twin.id) is None:
            raise NotAdmitted("the twin's id is only provisional")
        round_trip_s = await round_trip(registry, site, known, twin)
        notes += notes_for(site, name, known, twin)
        try:
            if name:
                await registry.put_name(site.identity.signer, name)
        except RegistryRefused as error:
            notes.append(f"the name {name} is not registered ({error.detail}); others call this site as {twin.id}")
            name = None
        site.save(name)
    return Enrolment(twin.id, name, round_trip_s, tuple(notes), await _is_registry_public(site.config))


async def relay_facts(site: SiteDirectory, invitation: Invitation) -> dict[str, Any]:
    """Return what the invitation's relay says about itself, after checking its key."""
    facts = facts_of(await ask_relay(site.relay))
    if facts.get("relay_key") != invitation.relay_key.hex():
        raise OtherError(f"{site.relay} is not the relay of this invitation: it has another key. Contact the sender")
    return facts


async def round_trip(registry: Registry, site: SiteDirectory, known: Twin | None, twin: Twin) -> float:
    """Send the test message, and return its time. A failure changes the site's record from `twin` back to `known`."""
    try:
        ticket = site.ticket_of(site.relay)
        client = DirectClient(
            site.identity, [site.relay], registry=registry, ticket=ticket, configured_relays_only=True
        )
        async with client:
            return await greet_ourselves(client)
    except BaseException:
        if known is not None and known.relays != twin.relays:  # or messages would go to a relay that we cannot use
            with suppress(LocalError):
                await registry.put(site.identity.signer, known.relays, known.public_key)
        raise


async def _is_registry_public(config: GatewayConfig) -> bool:
    """Return whether a registry that a relay hosts lists its twins without credentials; false if that is unknown."""
    if config.substrate or config.registry_urls[0].startswith("file:"):
        return False
    with suppress(LocalError):
        registry = open_registry(*config.registry_urls, relays=config.relay)
        try:
            return bool(await registry.listed(0, 1))
        finally:
            await registry.close()
    return False


def _host_without_ticket(site: SiteDirectory, invitation: Invitation) -> str | None:
    """Return the name of the other relay that hosts the invitation's registry, if the site has no ticket for it."""
    if not invitation.registry or scheme_of(invitation.registry[0]) not in ("http", "https"):
        return None
    host = parse_registry_url(invitation.registry[0]).audience
    return None if any(relay_of_url(url) == host and site.ticket_of(url) for url in site.config.relay) else host


@asynccontextmanager
async def _naming_the_host(site: SiteDirectory, invitation: Invitation) -> AsyncIterator[None]:
    """Turn a rejection by the registry of another relay into the advice to join that relay."""
    try:
        yield
    except NotAdmitted as error:
        if (host := _host_without_ticket(site, invitation)) is None:
            raise
        raise RegistryRefused(
            f"join the relay {host} first: it hosts the registry of {site.relay}, and has not admitted this site "
            f"({error.detail}). Ask its operator for an invitation, and then use this one again"
        ) from None


@asynccontextmanager
async def opened(
    site: SiteDirectory, urls: tuple[str, ...], relays: tuple[str, ...], name: str | None = None
) -> AsyncIterator[Registry]:
    """Yield a registry that is authenticated with the site's key and tickets. `name` is as in `Credentials`."""
    credentials = Credentials(site.identity.signer, site.config.relay, site.ticket_of, name)
    registry = open_registry(*urls, relays=relays, credentials=credentials)
    try:
        yield registry
    finally:
        await registry.close()


async def register(registry: Registry, site: SiteDirectory, config: GatewayConfig) -> Twin:
    """Write the site's record with the relays of `config`, unless that costs a fee or is turned off; return it."""
    wish = DesiredRecord(config.relay_names, config.no_update, costs_a_fee=bool(config.substrate))
    return await settle_own_record(registry, site.identity, wish.without_fee())


async def _check_same_registry(site: SiteDirectory, invitation: Invitation, own: Twin) -> None:
    """Check that the new relay's registry has the site's record `own`.

    URLs are not compared, because a replicated registry has several.
    """
    async with opened(site, invitation.registry or ("relay:",), (site.relay,)) as registry:
        found = await registry.get_by_account(site.identity.account)
    if found is None or (found.id, found.relays) != (own.id, own.relays):
        raise BadRequest(
            f"{site.relay} uses another registry than this site, and a gateway has one twin id in one registry. To "
            "be in both networks, join with a new --folder. For failover, ask the relay's operator to start it with "
            "--registry and the URL of your registry, and to invite you again"
        )


def notes_for(
    site: SiteDirectory,
    name: str | None,
    known: Twin | None,
    twin: Twin,
    *,
    follows_relays: bool = False,
    added: Sequence[str] = (),
) -> list[str]:
    """Return advice that follows from the site's registry record before (`known`) and after joining (`twin`).

    `added` has the URLs of the relays that the record should keep besides the configured ones.
    """
    is_working_key = twin.account != site.identity.account
    flags = " ".join(f"--relay {shlex.quote(url)}" for url in (*site.config.relay, *added))
    unlisted = [
        f"the twin's record does not list {relay}, and a working key cannot add it: run `rmb-peer twin update --config "
        f"{shlex.quote(str(site.file))} {flags} --mnemonic-file FILE` with the root key"
        for relay in sorted(site.config.relay_names - twin.relays if is_working_key else ())
    ]
    if site.before is not None:
        return [
            *unlisted,
            *(
                f"the relay is accepted by another TLS key or a CA, which replaces the pin {pin}"
                for pin in site.replaced_pins()
            ),
            *(["if the gateway is running, restart it"] if site.before != replace(site.config, name=name) else []),
        ]
    if known is None:
        return []
    lost = sorted(known.relays - (site.config.relay_names if is_working_key else twin.relays))
    return [
        *unlisted,
        "this twin already existed: do not run its old gateway at the same time",
        *(
            f"it also used the relay {relay}: join again with that relay's invitation"
            for relay in lost
            if not follows_relays
        ),
    ]
