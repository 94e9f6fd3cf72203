"""The follow-up of `rmb-peer call` after a timeout: asks the silent site for its commands, to verify the cause."""

import asyncio
import difflib
from collections.abc import Sequence

from rmb_peer.protocol.discovery import CommandList
from rmb_peer.sdk.client import Client
from rmb_peer.sdk.errors import NoAnswer, RelayError, RmbSdkError
from rmb_peer.sdk.last_seen import AT_GATEWAY, AT_PEER

ASK_S = 2.0
"""Seconds that a site has to list its commands."""

SITES_MAX = 10
"""Maximum number of silent sites that are asked."""


async def verify_causes(client: Client, errors: Sequence[NoAnswer], command: str) -> None:
    """Append to the explanations of timeout errors what the relay or the site says now, if anything."""
    sent = [error for error in errors if error.last_seen not in (None, AT_GATEWAY)]
    await asyncio.gather(*(_verify(client, error, command) for error in sent[:SITES_MAX]))


def service_state(listed: CommandList, command: str) -> str | None:
    """Describe the service for `command` as far as a site's list of commands shows it. No I/O."""
    workers = {offered.command: offered.workers for offered in listed.commands}
    if command in workers:
        count = workers[command]
        if count is None:
            return None
        return f"`{command}` has {count} running worker(s) there" if count else f"no service is running `{command}`"
    if listed.truncated:
        return None
    # A service that only pops its list is invisible, so absence does not prove that none runs.
    similar = "".join(f" (did you mean `{name}`?)" for name in difflib.get_close_matches(command, workers, 1, 0.8))
    return f"no service there has announced `{command}`{similar}"


async def _verify(client: Client, error: NoAnswer, command: str) -> None:
    finding: str | None
    try:
        listed = await client.commands(error.name or error.twin or 0, timeout_s=ASK_S)
    except RelayError as refusal:
        finding = "a relay reports that the site is offline now" if "offline" in refusal.text else None
    except RmbSdkError:
        return
    else:
        finding = service_state(listed, command) if error.last_seen == AT_PEER else "the site is online now"
    if finding is not None:
        error.explanation = f"{error.explanation}; {finding}"
