"""The checks of `rmb-peer doctor` that look up this twin's registry record and send test messages.

Test messages go to this twin itself through each relay, and to other twins.
"""

import time
from collections.abc import AsyncIterator, Sequence

from rmb_peer.commands.diagnostics.findings import Finding, doubtful, good, wrong
from rmb_peer.commands.shared.relay_facts import NoEcho, greet_ourselves
from rmb_peer.commands.shared.site_registry import resolve_name
from rmb_peer.gateway.configuration.config import GatewayConfig
from rmb_peer.protocol.causes import Cause
from rmb_peer.protocol.discovery import COMMANDS_COMMAND
from rmb_peer.protocol.errors import NotAllowed, NotShared
from rmb_peer.protocol.identity import Identity
from rmb_peer.protocol.names import relay_of_url
from rmb_peer.protocol.site_names import is_full_name
from rmb_peer.protocol.twin import Twin
from rmb_peer.registry.base import Registry
from rmb_peer.registry.errors import AccountDeleted, RegistryRefused, RegistryUnavailable, UnknownName
from rmb_peer.registry.tfchain.records import chain_relays
from rmb_peer.runtime.display.printable import printable
from rmb_peer.sdk.client import Client
from rmb_peer.sdk.direct import DirectClient
from rmb_peer.sdk.errors import (
    CallError,
    GatewayError,
    NoAnswer,
    RelayUnavailable,
    RemoteError,
    RmbSdkError,
    UnknownTwin,
)
from rmb_peer.sdk.pending_calls import Caller
from rmb_peer.transport.tickets import Tickets

ANSWER_S_MAX = 10.0
"""Timeout in seconds for another twin's response."""

QUESTION = "rmb.version"
"""The test command. Every gateway handles it itself, so no service has to run there."""

_SEE_PEERS = "check the name or number: `rmb-peer peers` lists the sites"
_SEE_PARTNERS = "the network's operator sees what is shared with `rmb-relay partner list`"
_COMMON_RELAY = "ask that relay's operator for an invitation, and give it to `rmb-peer join`"


async def find_record(
    config: GatewayConfig, identity: Identity, registry: Registry
) -> tuple[Twin | None, list[Finding]]:
    """Look up the registry record of the twin with the keys `identity`; return it (or None) and the check results.

    The checks are whether the record exists, and whether it lists the configured relays and the encryption key.
    """
    try:
        twin = await registry.get_by_account(identity.account)
    except AccountDeleted as error:
        return None, [wrong("membership", printable(error.detail), "ask the registry's operator")]
    except (RegistryUnavailable, RegistryRefused) as error:
        advice = "the relay hosts it unless --registry or --substrate names another: see the findings above"
        return None, [wrong("registry", printable(error.detail), advice)]
    if twin is None:
        how = "create one with `rmb-peer twin create`" if config.substrate else "the gateway creates one when it starts"
        return None, [doubtful("registry", "no twin is registered for this identity", how)]
    ours = chain_relays(config.relay_names) if config.substrate else config.relay_names
    update = "start or restart the gateway without --no-update, or use `rmb-peer twin update`"
    findings = [good("registry", f"this identity is twin {twin.id}")]
    if (missing := ours - twin.relays) and registry.network() is None:  # in a network, the gateway chooses
        listed = ", ".join(sorted(twin.relays)) or "no relay"
        text = f"it lists {printable(listed)}, but not {', '.join(sorted(missing))}"
        findings.append(wrong("our record", text, update))
    if twin.public_key != identity.public_key and twin.account == identity.account:  # not for a working key
        findings.append(doubtful("our record", "it lacks our encryption key, so peers send to us unencrypted", update))
    return twin, findings


async def greet_by(url: str, config: GatewayConfig, identity: Identity, registry: Registry) -> Finding:
    """Send a message to this twin itself through one relay. Works alongside a running gateway."""
    ticket = Tickets(config.relay_ticket_file, config.relay).of(url)
    client = DirectClient(identity, [url], registry=registry, ticket=ticket, configured_relays_only=True)
    route = f"loopback through {relay_of_url(url)}"
    try:
        async with client:
            took_s = await greet_ourselves(client)
    except (RelayUnavailable, NoEcho) as error:
        advice = "if the error suggests no fix, contact the relay's operator"
        return wrong("message", f"{route}: {printable(str(error))}", advice)
    return good("message", f"{route}, round trip {took_s * 1000:.0f} ms")


async def ask_twins(
    twins: Sequence[int | str], config: GatewayConfig, identity: Identity, registry: Registry, gateway_store: str | None
) -> AsyncIterator[Finding]:
    """Call `rmb.version` on each twin, and yield a finding for each.

    Args:
        twins: the destinations, as twin ids or site names.
        config, identity, registry: used for a direct connection if no gateway runs.
        gateway_store: the Redis URL of the running gateway, or None if none runs.
    """
    ticket = Tickets(config.relay_ticket_file, config.relay).of(config.relay[0])
    guests = () if (view := registry.network()) is None else view.guests.known
    caller: Caller = (
        DirectClient(identity, config.relay[:1], registry=registry, ticket=ticket, least_format=config.lowest_format)
        if gateway_store is None
        else Client(gateway_store)
    )
    try:
        async with caller:
            for twin in twins:
                is_guest = twin in guests or is_full_name(twin)
                check = _check_guest if is_guest else _check_twin
                if isinstance(twin, int) or gateway_store is not None:  # the gateway resolves names with its pins
                    yield await check(caller, twin, twin if isinstance(twin, str) else f"twin {twin}")
                    continue
                try:
                    found = await resolve_name(registry, twin, config)
                except (UnknownName, RegistryUnavailable, RegistryRefused) as error:
                    yield wrong(twin, printable(str(error)), _SEE_PARTNERS if is_guest else _SEE_PEERS)
                else:
                    yield await check(caller, found, twin)
    except RmbSdkError as error:
        yield wrong("other twins", printable(str(error)), "fix the problems above first")


async def _check_guest(caller: Caller, twin: int | str, what: str) -> Finding:
    """Check a partner's site. Any of its rules for this site also allows the list of commands, so that is the test."""
    began_s = time.monotonic()
    try:
        await caller.call(twin, COMMANDS_COMMAND, timeout_s=ANSWER_S_MAX)
    except CallError as error:
        if isinstance(error, RemoteError) and error.code == NotAllowed.code:
            advice = "ask its operator for an `allow` rule; `rmb-peer status` there shows what was rejected"
            return wrong(what, "both sites are shared, but none of its rules allows this site", advice)
        if isinstance(error, UnknownTwin) or (isinstance(error, GatewayError) and error.code == NotShared.code):
            return wrong(what, printable(error.text), _SEE_PARTNERS)
        return _failed(what, error)
    return good(what, f"responded in {(time.monotonic() - began_s) * 1000:.0f} ms, and has a rule for this site")


async def _check_twin(caller: Caller, twin: int | str, what: str) -> Finding:
    began_s = time.monotonic()
    try:
        answer = await caller.call(twin, QUESTION, timeout_s=ANSWER_S_MAX)
    except CallError as error:
        return _failed(what, error)
    version = printable(answer.text()[:40]).strip('"')
    return good(what, f"responded in {(time.monotonic() - began_s) * 1000:.0f} ms, with version {version}")


def _failed(what: str, error: CallError) -> Finding:
    if isinstance(error, RemoteError):
        return good(what, f"reachable, but returned an error: {printable(str(error))}")
    if isinstance(error, UnknownTwin):
        text = printable(error.text) if error.cause is Cause.DELETED_TWIN else "not in the registry"
        return wrong(what, text, _SEE_PEERS)
    if isinstance(error, NoAnswer):
        return wrong(
            what, printable(str(error)), "its gateway may be offline: ask its operator to run `rmb-peer doctor`"
        )
    advice = _COMMON_RELAY if error.cause is Cause.UNTRUSTED_RELAY else "ask its operator to run `rmb-peer doctor`"
    return wrong(what, printable(str(error)), advice)
