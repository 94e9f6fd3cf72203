"""Connects the groups in a program's settings, such as `@shops` or `*@acme`, to the site's copy of its directory."""

import asyncio
import logging
import random
import time
from collections.abc import Callable, Collection, Iterable, Sequence
from collections.abc import Set as AbstractSet
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING

from rmb_peer.protocol.groups import ALL_GUESTS, LIVE_SETS_MAX, MARK, Groups
from rmb_peer.protocol.live_sets import LiveSet
from rmb_peer.registry.errors import RegistryUnavailable
from rmb_peer.runtime.logs import event, get_logger

if TYPE_CHECKING:
    from rmb_peer.protocol.directory.facts import Fact
    from rmb_peer.registry.name_changes import NameChanges
    from rmb_peer.registry.network_view import NetworkView

LOAD_S_MAX = 3.0
"""Seconds for which a message waits for a relay to list a group."""

RELOAD_S = 10.0
"""Least seconds between such requests for a group that is not loaded."""

_LOG = get_logger("registry")


class MustWait(Exception):
    """A group's members are known only after a lookup, and the caller has asked not to wait."""


class LiveGroups:
    """The source of the live sets in one program's settings. It outlives the registry clients that fill them.

    Attributes:
        on_change: called with the twins that have joined or left a group, also when a group has been loaded, and
            with the guests that have been renamed, or with which messages may now or no longer be exchanged.
        on_name: called with each site name or full name that may have a new holder.
        on_directory: called before those two, whenever any set may have changed.
        is_trusted: returns whether a full name may stand for a guest, as far as the pins are concerned.
    """

    def __init__(
        self,
        *,
        on_name: Callable[[str], None],
        on_directory: Callable[[], None],
        is_trusted: Callable[[str, int], bool],
    ) -> None:
        self.on_change: Callable[[AbstractSet[int]], None] = lambda twins: None
        self.on_name = on_name
        self.on_directory = on_directory
        self.is_trusted = is_trusted
        self._is_accepted: Callable[[str, int], bool] = lambda name, twin: True
        self._view: NetworkView | None = None
        self._used: frozenset[str] = frozenset()
        self._hidden: frozenset[str] = frozenset()
        self._known: frozenset[str] = frozenset()
        self._addressed: dict[str, float] = {}
        """The groups of earlier runs and of messages, the latest last, each with the earliest time of its next load."""
        self._guest_sets: list[LiveSet] = []
        self._crossing: dict[int, str] = {}
        self._warnings: list[tuple[str, str]] = []

    def set_of(self, word: str) -> LiveSet:
        """Return the live set for a word such as `@shops`. It gets members once `use` has named it."""
        if not word.startswith(MARK):
            return LiveSet(word, self._all_guests if word == ALL_GUESTS else partial(self._guests, word))
        return LiveSet(word, partial(self._members, word.removeprefix(MARK)))

    def use(self, groups: Groups) -> None:
        """Follow the groups that `groups` has been asked for, besides those of earlier runs and of messages."""
        self._used = frozenset(one.word.removeprefix(MARK) for one in groups.live_sets)
        self._guest_sets = sorted(groups.guest_sets, key=str)
        self._hidden = frozenset(sorted(groups.marked)[: LIVE_SETS_MAX - len(self._used)])
        self._follow()

    def attach(self, view: "NetworkView | None") -> None:
        """Take the members from `view`, which is `None` outside a network."""
        if self._view is not None:
            self._view.listeners.remove(self._changed)
        self._view = view
        if view is not None:
            view.listeners.append(self._changed)
            self._recheck(view.directory.partners.guests)
        self._follow()

    def accept_by(self, changes: "NameChanges") -> None:
        """Make each of `full_names` stand only for the holder that `changes` has accepted."""
        changes.on_accept = self._accepted
        self._is_accepted = changes.is_accepted

    def _accepted(self, twin: int) -> None:
        self.on_directory()
        self.on_change({twin})

    def full_names(self) -> list[str]:
        """Return the names of partners' sites that the settings use, such as `warehouse@acme`."""
        return [one.word for one in self._guest_sets if not one.word.startswith("*")]

    def is_guest(self, twin: int) -> bool:
        """Return whether a twin is or was a partner's site."""
        return twin in (self._all_guests() or ())

    async def destinations(self, live: LiveSet, *, wait: bool = True) -> list[int]:
        """Return the members that have not been removed, and follow the group from now on.

        Raises:
            RegistryUnavailable: the group has never been loaded, and no relay lists it now.
            MustWait: a relay has to be asked, and `wait` is false.
        """
        if (view := self._view) is None:
            return []
        if live.word.startswith(MARK):
            name = live.word.removeprefix(MARK)
            self._addressed[name] = due_s = self._addressed.pop(name, 0.0)
            if name not in view.groups:
                self._follow()
            if view.source and not view.knows_group(name) and time.monotonic() >= due_s:
                if not wait:
                    raise MustWait
                with suppress(RegistryUnavailable, TimeoutError):
                    async with asyncio.timeout(LOAD_S_MAX):
                        await view.source.catch_up()
                self._addressed[name] = time.monotonic() + RELOAD_S
            if not view.knows_group(name):
                raise RegistryUnavailable(f"no relay has listed the members of {live} yet: send it again when online")
        return sorted(twin for twin in live.members() or () if twin not in view.directory.removed)

    def sample(self, live: LiveSet, count: int, keep: Collection[int] = ()) -> list[int]:
        """Return up to `count` random members that are not excluded. Those in `keep` come first."""
        if (view := self._view) is None or not (members := live.members()):
            return []
        is_excluded = view.directory.is_excluded
        chosen = [twin for twin in keep if twin in members and not is_excluded(twin)][:count]
        if len(chosen) < count:
            others = [twin for twin in members if twin not in chosen and not is_excluded(twin)]
            chosen += random.sample(others, min(len(others), count - len(chosen)))
        return chosen

    def problems(self) -> list[tuple[str, str]]:
        """Return a text and advice for each group that does not work as the settings suggest."""
        effect = "has not been loaded: it allows nobody, and a deny rule with it applies to every site"
        waiting = [name for name in sorted(self._used) if self._members(name) is None]
        polls = [] if self._view is None else self._view.problems
        return [(f"The group {MARK}{name} {effect}", "check the relays") for name in waiting] + self._warnings + polls

    def unknown(self, groups: Iterable[LiveSet]) -> list[str]:
        """Return the words of those `groups` that the network does not have, because no site has ever joined them."""
        from rmb_peer.protocol.directory.facts import group_channel

        if (view := self._view) is None:
            return []
        loaded = self._known.intersection(one.word.removeprefix(MARK) for one in groups)
        return sorted(MARK + name for name in loaded if not view.directory.entries(group_channel(name)))

    def _members(self, name: str) -> AbstractSet[int] | None:
        view = self._view
        return view.directory.members(name) if view is not None and view.knows_group(name) else None

    def _all_guests(self) -> AbstractSet[int] | None:
        return None if self._view is None else self._view.directory.partners.guests.keys()

    def _guests(self, word: str) -> AbstractSet[int] | None:
        listed = self.listed_guests(word)
        return listed if not listed or word.startswith("*") else {one for one in listed if self._stands_for(word, one)}

    def _stands_for(self, name: str, twin: int) -> bool:
        return self.is_trusted(name, twin) and (self._is_accepted(name, twin) or name not in self.full_names())

    def listed_guests(self, word: str) -> AbstractSet[int] | None:
        """Return the guests that the directory lists under `warehouse@acme` or `*@acme`, whatever is pinned."""
        if self._view is None:
            return None
        partners = self._view.directory.partners
        if word.startswith("*"):
            return None if (partner := partners.named(word[2:])) is None else partners.shared_by(partner.key)
        if (guest := partners.renamed_from(word) or partners.holder(word)) is None:
            return None
        return {guest.twin_id} if guest.twin_id in partners.shared_by(guest.partner) else set()

    def _guest_warning(self, named: LiveSet) -> tuple[str, str] | None:
        from rmb_peer.protocol.directory.fields import COMMON

        if self._view is None or COMMON not in self._view.loaded:
            return None
        partners = self._view.directory.partners
        advice = "check it with `rmb-relay partner list`"
        if (partner := partners.named(named.partner)) is None:
            return f"The settings name {named}, but the network has no partner {named.partner}", advice
        if not partner.is_active:
            return f"The settings name {named}, but that partnership has ended", "delete it from the settings"
        if not (members := self.listed_guests(named.word)):
            return f"The settings name {named}, but {named.partner} shares no such site", advice
        if (renamed := partners.renamed_from(named.word)) is not None:
            advice = "use the new name: the former one works only until another site gets it"
            return f"The settings name {named}, which is now {partners.label(renamed.twin_id)}", advice
        own = self._view.twin_id
        reason = own and partners.why_not(own, next(iter(members)))
        return (f"The settings name {named}, which cannot reach this site", reason) if reason else None

    def _recheck(self, guests: Iterable[int]) -> set[int]:
        """Return those of `guests` whose names, or whose permission to cross, have changed since the last call."""
        assert self._view is not None
        partners = self._view.directory.partners
        own = self._view.twin_id
        changed = set()
        for twin in guests:
            state = f"{partners.label(twin)} {partners.guests[twin].former} {partners.why_not(own or 0, twin)}"
            if self._crossing.get(twin) != state or own is None:
                self._crossing[twin] = state
                changed.add(twin)
        return changed

    def _changed_guests(self, facts: Sequence["Fact"]) -> set[int]:
        from rmb_peer.protocol.directory.partner_facts import Export, Guest, Partner

        if self._view is None or not (guests := self._view.directory.partners.guests):
            return set()
        keys = {fact.key for fact in facts if isinstance(fact, Partner)}
        keys |= {fact.partner for fact in facts if isinstance(fact, Guest | Export)}
        return self._recheck(twin for twin, guest in guests.items() if guest.partner in keys) if keys else set()

    def _follow(self) -> None:
        if self._view is not None:
            self._addressed = dict.fromkeys(self._view.resume_groups(), 0.0) | self._addressed
            while len(wanted := self._used.union(self._hidden, self._addressed)) > LIVE_SETS_MAX and self._addressed:
                del self._addressed[next(iter(self._addressed))]
            self._view.follow_groups(wanted)
        self._review()

    def _changed(self, facts: Sequence["Fact"]) -> None:
        from rmb_peer.protocol.directory.facts import Membership, Naming

        known = self._known
        self._follow()
        twins = {fact.twin_id for fact in facts if isinstance(fact, Membership) and fact.group in self._used}
        twins |= (guests := self._changed_guests(facts))
        labels = () if self._view is None else map(self._view.directory.partners.label, guests)
        for name in (*labels, *(fact.name for fact in facts if isinstance(fact, Naming))):
            self.on_name(name)
        if twins or known != self._known:
            self.on_change(twins)

    def _review(self) -> None:
        self.on_directory()
        self._known = frozenset(name for name in self._used if self._members(name) is not None)
        warnings = [
            (f"The network's group {MARK}{name} has no members", "check its spelling with `rmb-relay group list`")
            for name in sorted(self._known)
            if not self._has_member(name)
        ]
        warnings += (
            (f"{MARK}{name} means the local group, which hides the network's group", "rename or delete the local one")
            for name in sorted(self._hidden)
            if self._has_member(name)
        )
        warnings += filter(None, map(self._guest_warning, self._guest_sets))
        for warning in warnings:
            if warning not in self._warnings:
                event(_LOG, logging.WARNING, "doubtful group in the settings", reason=": ".join(warning))
        self._warnings = warnings

    def _has_member(self, name: str) -> bool:
        view = self._view
        return view is not None and any(twin not in view.directory.removed for twin in self._members(name) or ())


def groups_without_pins(on_name: Callable[[str], None] = lambda _: None) -> LiveGroups:
    """Return the groups of a program that caches no access decisions, and pins names only through `accept_by`."""
    return LiveGroups(on_name=on_name, on_directory=lambda: None, is_trusted=lambda _name, _twin: True)
