"""The built-in command `rmb.commands`: tells a caller which commands it may use at this site."""

import asyncio
import math
import time
from collections import Counter
from collections.abc import Callable

import orjson

from rmb_peer.endpoint.answers import Answer, ErrorAnswer
from rmb_peer.endpoint.checks import Arrival
from rmb_peer.protocol.discovery import (
    COMMANDS_COMMAND,
    COMMANDS_MAX,
    CommandList,
    OfferedCommand,
    is_command,
    one_line,
)
from rmb_peer.protocol.errors import UnknownBuiltin
from rmb_peer.queues import keys
from rmb_peer.queues.leasing.leases import LeaseList, parse_lease
from rmb_peer.registry.persistent_cache import Call
from rmb_peer.store.library import AWAY

KEPT_S = 1.0
"""Seconds for which the announcements read from Redis are cached, so that callers cannot add load to Redis."""

MEMBERS_MAX = 10_000
"""Maximum number of announced commands, and of workers, that are read from Redis."""

READ_S_MAX = 3.0
"""Seconds that a request waits for the announcements. After that the caller gets error 503."""

LIFETIME_S = 60
"""Lifetime of the response."""


class OfferedCommands:
    """The handler of `rmb.commands`. It reads what local services have announced in Redis."""

    def __init__(self, call: Call, own_twin: int, permits: Callable[[int, str], bool]) -> None:
        """Create the handler.

        Args:
            call: sends a command to the gateway's Redis.
            own_twin: the gateway's twin id, which may call every command.
            permits: returns whether the access rules allow a twin to call a command.
        """
        self._call = call
        self._own_twin = own_twin
        self._permits = permits
        self._one_at_a_time = asyncio.Lock()
        self._cached = CommandList(())
        self._until_s = -math.inf

    async def answer(self, request: Arrival) -> Answer:
        """Respond with the announced commands that the access rules allow the caller to use.

        Raises:
            ErrorAnswer: Redis is unavailable.
            UnknownBuiltin: the command only starts with `rmb.commands`, so a rule for that name has not been applied.
        """
        if (command := request.envelope.request.command) != COMMANDS_COMMAND:
            raise UnknownBuiltin(command)
        try:
            async with asyncio.timeout(READ_S_MAX), self._one_at_a_time:
                if time.monotonic() >= self._until_s:
                    self._cached = await read_offered(self._call)
                    self._until_s = time.monotonic() + KEPT_S
        except AWAY:
            raise ErrorAnswer(503, "this site cannot read its list of commands now: try again later") from None
        twin = request.source.twin
        offered = self._cached
        allowed = [offer for offer in offered.commands if twin == self._own_twin or self._permits(twin, offer.command)]
        listed = CommandList(tuple(allowed[:COMMANDS_MAX]), offered.truncated or len(allowed) > COMMANDS_MAX)
        return Answer(orjson.dumps(listed), "application/json", LIFETIME_S)


async def read_offered(call: Call, ignores: Callable[[LeaseList], bool] = lambda _: False) -> CommandList:
    """Read from Redis all commands that local services have announced, with their live workers and descriptions.

    A worker is a registered lease list whose process has a heartbeat. The number is unknown for a command that shows no
    sign of leases, because a service that only pops its list leaves no trace in Redis. `ignores` selects leases that do
    not count.
    """
    announced = await _members(call, keys.COMMANDS)
    lease_names = await _members(call, keys.LEASES)
    leases = [lease for lease in map(parse_lease, lease_names) if lease is not None]
    names = sorted(filter(is_command, announced | {lease.command for lease in leases}))
    if not names:
        return CommandList(())
    beats = await call("MGET", *(keys.ALIVE_PREFIX + lease.worker for lease in leases)) if leases else []
    workers = Counter[str]()
    for lease, beat in zip(leases, beats, strict=True):
        workers[lease.command] += not ignores(lease) and beat is not None
    texts = await call("HMGET", keys.DESCRIPTIONS, *names)
    retries = await call("HMGET", keys.RETRIES, *names)
    offered = (
        OfferedCommand(
            name,
            workers[name] if name in workers or retry is not None else None,
            one_line(text.decode(errors="replace")) if text else None,
        )
        for name, text, retry in zip(names, texts, retries, strict=True)
    )
    return CommandList(tuple(offered), max(len(announced), len(lease_names)) >= MEMBERS_MAX)


async def _members(call: Call, key: str) -> set[str]:
    return {member.decode(errors="replace") for member in await call("SRANDMEMBER", key, MEMBERS_MAX)}
