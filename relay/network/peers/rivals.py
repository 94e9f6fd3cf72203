"""Finds a rival: a running relay with this relay's key and another Redis. One of the two is a copy of the other."""

import asyncio
import time
from collections.abc import Sequence
from typing import Any, NamedTuple

from relay.directory.identity import read_network
from relay.directory.store import DirectoryStore
from relay.network.peers.client import card_of
from relay.signin.invitations import Invitations
from relay.start_failed import StartFailed
from relay.store import keys
from relay.store.answers import answer_of
from relay.store.client import Store
from relay.store.settings import LIFE_S
from rmb_peer.protocol.directory.facts import Relay
from rmb_peer.protocol.directory.state import Directory
from rmb_peer.protocol.names import normalize_relay, relay_of_url
from rmb_peer.registry.errors import RegistryUnavailable

ASK_S_MAX = 3.0
"""Timeout for the listed address. An address that drops packets delays each start by this."""

MOVE_ASK_S_MAX = 30.0
"""That timeout if silence would change the address: a busy or distant original must not be taken for gone."""

_POLL_S = 0.1


class Process(NamedTuple):
    """A relay process, as the field `process` of `/.well-known/rmb` describes it."""

    name: str
    started_ms: int


class IsCopy(StartFailed):
    """Error for a start while the original relay runs."""

    def __init__(self, original: Relay) -> None:
        super().__init__(
            f"this data is a copy of the relay that is running at {original.name}, so it is not started. To move the "
            "relay here, stop that one first. To test a backup, run `rmb-relay restore --check FILE`"
        )


async def last_name(redis: Store) -> str | None:
    """Return the name under which a relay last ran on this data, or raise `RegistryUnavailable`."""
    about = await answer_of(Invitations(redis, time.time).about())
    return None if about is None else relay_of_url(about.url)


async def check_not_a_copy(redis: Store, key: bytes, domains: Sequence[str]) -> None:
    """Raise `StartFailed` if a rival responds at the address that the stored directory lists for `key`.

    Call this before the port is open: a request to this process would wait for its timeout.
    """
    try:
        for listed in Directory(await DirectoryStore(redis).get([Relay(key, "").place])).relays.values():
            name = normalize_relay(domains[0]) if domains else listed.name
            if listed.name != name == await last_name(redis):
                return  # a displaced relay starts again, to wait for its entry
            if await rival_at(listed, redis, is_move=listed.name != name) is not None:
                raise IsCopy(listed)
    except RegistryUnavailable as error:
        raise StartFailed(f"cannot open the network: {error.detail}") from error


async def rival_at(listed: Relay, redis: Store, own: Process | None = None, *, is_move: bool = False) -> Process | None:
    """Return the rival at a listed address, if one responds. `own` is this process, once it has started.

    Raises:
        RegistryUnavailable: Redis is unavailable.
    """
    if (found := await _process_at(listed, redis, is_move)) is None or found == own:
        return None
    if await _sends_heartbeats(redis, found, own):
        return None
    again = await _process_at(listed, redis, is_move)  # the first may have been a stopping process of this relay
    if again is None or again == own or (again != found and await _sends_heartbeats(redis, again, own)):
        return None
    return again


async def _process_at(listed: Relay, redis: Store, is_move: bool) -> Process | None:
    network = await read_network(redis)
    match network and await card_of(listed, network.keys, MOVE_ASK_S_MAX if is_move else ASK_S_MAX):
        case {"process": {"name": str(name), "started_ms": int(started_ms)}}:
            return Process(name, started_ms)
        case dict():
            return Process("", 0)  # it has no heartbeats, so it counts as a rival
    return None


async def _sends_heartbeats(redis: Any, process: Process, own: Process | None) -> bool:
    """Return whether a process uses this Redis. Only a new heartbeat counts: a copied directory has the old ones."""

    async def heartbeats() -> set[tuple[bytes, float]]:
        stored = await answer_of(redis.zrange(keys.PROCESSES, 0, -1, withscores=True))
        others = ((name, until) for name, until in stored if own is None or name.decode() != own.name)
        return {(name, until) for name, until in others if process.name == name.decode()}

    before = await heartbeats()
    until_s = time.monotonic() + LIFE_S
    while time.monotonic() < until_s:
        await asyncio.sleep(_POLL_S)
        if await heartbeats() - before:
            return True
    return False
