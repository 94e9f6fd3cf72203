"""The follow-up of `rmb-peer call` after a timeout: asks the silent site for its commands, to verify the cause."""

import asyncio
from collections.abc import Sequence

from rmb_peer.protocol.causes import Cause
from rmb_peer.sdk.client import Client
from rmb_peer.sdk.errors import NoAnswer, RelayError, RmbSdkError
from rmb_peer.sdk.last_seen import AT_GATEWAY, SITES_MAX, add_finding
from rmb_peer.sdk.last_seen import service_state as service_state

ASK_S = 2.0
"""Seconds that a site has to list its commands."""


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
