"""The requests behind `Client.peers` and `Client.commands` (docs/guides/discovery.md)."""

from collections.abc import Callable
from dataclasses import asdict
from typing import TypeVar

from rmb_peer.protocol.discovery import (
    COMMANDS_COMMAND,
    LOOKUP_S_MAX,
    PEERS_COMMAND,
    CommandList,
    PeerPage,
    PeersQuery,
    read_commands,
    read_members,
    read_page,
)
from rmb_peer.protocol.names import FAIL_FAST
from rmb_peer.sdk.calls import Answer
from rmb_peer.sdk.errors import NOT_FOUND, BadAnswer, GatewayError, NoAnswer, NotTaken, RemoteError
from rmb_peer.sdk.gateway_wait import time_left_s
from rmb_peer.sdk.pending_calls import Caller

T = TypeVar("T")

_TRAVEL_S = 4.0  # the request to the gateway's own twin and its response both pass through the relay

PEERS_EXTRA_S = 2 * LOOKUP_S_MAX + _TRAVEL_S
"""Seconds that listing sites may take in addition to the time that each site has to respond."""


async def list_peers(caller: Caller, own_twin: bytes | None, query: PeersQuery, waited_s: float = 0.0) -> PeerPage:
    """Ask the local gateway for a page of sites. `own_twin` is the twin id that it has written to Redis, if any.

    `waited_s` is the part of the timeout that has already passed.

    Raises:
        CallError: the gateway is not running, has no relay, or cannot list sites.
    """
    timeout_s = time_left_s(query.timeout_s + PEERS_EXTRA_S, waited_s)
    return _read(await _ask_gateway(caller, own_twin, asdict(query), timeout_s), read_page)


async def list_members(caller: Caller, own_twin: bytes | None, group: str, waited_s: float = 0.0) -> list[int | str]:
    """Like `list_peers`, for the members of a group."""
    timeout_s = time_left_s(PEERS_EXTRA_S, waited_s)
    return _read(await _ask_gateway(caller, own_twin, {"members_of": group}, timeout_s), read_members)


async def _ask_gateway(caller: Caller, own_twin: bytes | None, query: object, timeout_s: float) -> Answer:
    if own_twin is None or not own_twin.isdigit():
        raise GatewayError("no rmb-peer gateway has run on this Redis: start one, or name its Redis", code=NOT_FOUND)
    try:
        return await caller.call(int(own_twin), PEERS_COMMAND, query, timeout_s=timeout_s, tag=FAIL_FAST)
    except NotTaken:
        raise
    except NoAnswer:
        raise NoAnswer("the gateway did not respond; it needs a connected relay: see `rmb-peer status`") from None


async def list_commands(caller: Caller, site: int | str, timeout_s: float) -> CommandList:
    """Ask a site which commands the local twin may use there. Relays do not store the request for an offline site.

    Raises:
        CallError: the site is offline, denies the request, or cannot list its commands.
    """
    try:
        answer = await caller.call(site, COMMANDS_COMMAND, timeout_s=timeout_s, tag=FAIL_FAST)
    except RemoteError as error:
        if error.code != NOT_FOUND:
            raise
        text = "the site cannot list its commands: it runs other RMB software. Calls still work"
        raise RemoteError(text, code=NOT_FOUND, twin=error.twin, source=error.source, name=error.name) from None
    return _read(answer, read_commands)


def _read(answer: Answer, read: Callable[[bytes], T]) -> T:
    try:
        return read(answer.payload)
    except ValueError as error:
        text = f"malformed response to {answer.command}: {error}"
        raise BadAnswer(text, twin=answer.twin, source=answer.source) from None
