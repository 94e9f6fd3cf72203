"""The follow-up of `rmb-peer call` when no response comes: asks the silent site for its commands, to find the cause."""

import asyncio
from collections.abc import Callable, Sequence
from contextlib import suppress

from rmb_peer.protocol.causes import Cause
from rmb_peer.sdk.client import Client
from rmb_peer.sdk.errors import NoAnswer, RelayError, RmbSdkError
from rmb_peer.sdk.last_seen import AT_GATEWAY, SITES_MAX, add_finding, service_state

ASK_S = 2.0
"""Seconds that a site has to list its commands."""

HINT_AFTER_S = 2.0
"""Seconds without a response after which a user at a terminal is told if the command has no service."""


async def hint_at_missing_service(client: Client, site: int | str, command: str, tell: Callable[[str], None]) -> None:
    """Wait `HINT_AFTER_S`, and call `tell` if the site shows no service for `command`. Run this as a task."""
    await asyncio.sleep(HINT_AFTER_S)
    with suppress(RmbSdkError):  # the call reports its own outcome
        listed = await client.commands(site, timeout_s=ASK_S)
        is_served = any(offered.command == command and offered.workers != 0 for offered in listed.commands)
        if not is_served and (state := service_state(listed, command)):
            tell(f"still waiting for {site}: {state}")


async def verify_causes(client: Client, errors: Sequence[NoAnswer], command: str) -> None:
    """Append to the explanations of timeout errors what the relay or the site says now, if anything."""
    sent = [error for error in errors if error.last_seen not in (None, AT_GATEWAY)]
    await asyncio.gather(*(_verify(client, error, command) for error in sent[:SITES_MAX]))


async def _verify(client: Client, error: NoAnswer, command: str) -> None:
    try:
        listed = await client.commands(error.name or error.twin or 0, timeout_s=ASK_S)
    except RelayError as refusal:
        if refusal.cause is Cause.OFFLINE:
            add_finding(error, None, command)
    except RmbSdkError:
        return
    else:
        add_finding(error, listed, command)
