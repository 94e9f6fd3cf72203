"""The Redis keys that hold the received requests of each state."""

from collections.abc import Collection

from rmb_peer.queues import keys
from rmb_peer.queues.leasing.leases import parse_lease
from rmb_peer.queues.received.formats import State
from rmb_peer.store.full import Call

SCAN_COUNT = 1000

LATER = State.SCHEDULED, State.PARKED, State.RETRYING
"""The states in the retry set."""

_KEYS = dict.fromkeys(LATER, keys.LATER) | {State.OVERDUE: keys.OVERDUE, State.DEAD: keys.DEAD}


def state_of_list(name: str) -> State | None:
    """Return the state of the requests in a list; `None` if it is not for requests."""
    if name.startswith(keys.COMMAND_PREFIX):
        return None if name.startswith(keys.SYSTEM_PREFIX) else State.LISTED
    return State.OVERDUE if name == keys.OVERDUE else State.LEASED if parse_lease(name) else None


async def places(call: Call, states: Collection[State], commands: Collection[str] | None = None) -> list[str]:
    """Return the keys that may hold requests with these states, in their order.

    Without `commands`, it scans the database, and so also finds the lease lists that no worker has registered.
    """
    if commands is None:
        lists = await _scan(call) if State.LISTED in states or State.LEASED in states else []
    else:
        registered = await call("SMEMBERS", keys.LEASES) if State.LEASED in states else ()
        leases = (parse_lease(name.decode(errors="replace")) for name in registered)
        lists = [
            *map(keys.command_list, commands),
            *(one.list_name for one in leases if one and one.command in commands),
        ]
    found = list[str]()
    for state in states:
        found += [_KEYS[state]] if state in _KEYS else [name for name in lists if state_of_list(name) is state]
    return list(dict.fromkeys(found))


async def _scan(call: Call) -> list[str]:
    cursor, lists = None, list[str]()
    while cursor != 0:
        following, names = await call("SCAN", cursor or 0, "COUNT", SCAN_COUNT, "TYPE", "list")
        lists += filter(state_of_list, (name.decode(errors="replace") for name in names))
        cursor = int(following)
    return lists
