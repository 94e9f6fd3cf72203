"""Splits the trace of a sent message into one for each of its sites. No I/O."""

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from dataclasses import replace
from typing import TypeVar

from rmb_peer.inspection.durable_messages import site_text
from rmb_peer.inspection.search import Trace
from rmb_peer.inspection.store_reader import PendingState
from rmb_peer.inspection.wanted import Match

T = TypeVar("T")


def by_site(match: Match, trace: Trace) -> Iterator[tuple[Match, Trace]]:
    """Yield the copy for each site. A record that names no site belongs to all."""
    named = set(match.sites)

    def split(records: Iterable[T], address: Callable[[T], object]) -> Callable[[str], list[T]]:
        groups = defaultdict[str, list[tuple[int, T]]](list)
        for place, record in enumerate(records):
            site = str(address(record) or "0").partition(":")[0]
            site = "" if site == "0" else site_text(int(site), trace.names) if site.isdecimal() else site
            groups[site].append((place, record))
        named.update(filter(None, groups))
        return lambda site: [record for _, record in sorted([*groups[""], *groups[site]])]

    events = split(trace.events, lambda one: one.fields.get("twin") or one.fields.get("source"))
    letters = split(trace.letters, lambda one: trace.letter_sites.get(one.id))
    waiting = split(trace.waiting, lambda one: one.destination)
    schedules = split(trace.schedules, lambda one: one.twin)
    awaited = split(trace.awaited, int)
    silent = split(trace.pending.silent, int)
    if match.is_incoming or not named:
        yield match, trace
        return
    for site in sorted(match.sites if match.is_selected else named):
        has_responded = bool(trace.pending.silent) and not silent(site)
        copy = replace(
            trace,
            pending=PendingState(None, None, ())
            if has_responded
            else replace(trace.pending, silent=tuple(silent(site))),
            events=events(site),
            letters=letters(site),
            waiting=waiting(site),
            schedules=set(schedules(site)),
            awaited=awaited(site),
        )
        yield replace(match, sites={site}, is_shared=len(named) > 1), copy
