"""The problems of senders and destinations that have reached their quota. No I/O."""

from collections.abc import Callable, Collection, Iterable, Iterator
from itertools import islice

from rmb_peer.queues import keys
from rmb_peer.queues.lists.held_senders import HeldSender
from rmb_peer.runtime.problems import Problem, Severity

LISTED_MAX = 10

NameOf = Callable[[int], str | None]


def sender_problems(held: Iterable[HeldSender], serving: Collection[str], name_of: NameOf) -> Iterator[Problem]:
    """Yield the senders that are held back, except behind their own backlog for a command that is `serving`."""
    busy = set(map(keys.command_list, serving))
    for one in islice((one for one in held if one.has_many_retries or one.list_name not in busy), LISTED_MAX):
        site = name_of(one.twin) or str(one.twin)
        cause = f"Requests of site {site} for {one.list_name.removeprefix(keys.COMMAND_PREFIX)!r} are held back"
        if one.has_many_retries:
            cause += ": its waiting retries fill its quota"
            remedy = f"remove their cause (`rmb-peer queues`), or run `rmb-peer cancel --retries --site {site}`"
        else:
            cause += ": the quota for waiting requests is full"
            remedy = "start the services that `rmb-peer queues` lists, or see --waiting-bytes-max and the free disk"
        yield Problem("sender_held_back", Severity.WARNING, cause, remedy, site)


def destination_problems(destinations: Iterable[str], name_of: NameOf) -> Iterator[Problem]:
    """Yield the destinations, given by twin id or name, for which new durable messages are rejected."""
    for destination in destinations:
        site = (destination.isdecimal() and name_of(int(destination))) or destination
        cause = f"New durable messages for site {site} are rejected: its queue is full"
        remedy = "start that site, `rmb-peer cancel` its messages, or see --durable-bytes-max and the free disk"
        yield Problem("destination_held_back", Severity.WARNING, cause, remedy, site)
