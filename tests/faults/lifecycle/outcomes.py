"""Every message has exactly one outcome, and a failure needs a reason that the model knows. Pure."""

import re
from collections import defaultdict
from collections.abc import Container, Iterator

from tests.faults.lifecycle.checker import Attempt, Probe, Violation, full_name
from tests.faults.lifecycle.model import JOINS, RESTORES, THEFTS, Action, Model, Site, network_of

ERRORS = {
    "removed": "error (103|403)",
    "unshared": "error (103|403)",
    "forged": "error (103|403)|may be lost or processed",  # a response to a removed site is dropped
    "response dropped": "may be lost or processed",
    "new name": "error 103",
    "missing": "error 103, no site is named",
    "name flushed": "error 103, no site is named",  # until the site has returned its entry
    "new holder": "may have been delivered",
    "receiver lost data": "may be lost or processed",
    "revived": "no longer knows the message",  # the receiver has reported on it since the sender's backup
    "probe": "error",  # repeated until it succeeds, if it has to
}
"""The errors that each reason explains."""

TIMEOUT = "error (102|504)|expired"
UNROUTED = f"error 0, .*(not shared|no longer shares|unknown twin destination)|{TIMEOUT}"  # a relay knew it first
ENDED = r"error 0, the partnership with \w+ has ended"
NOT_ADMITTED = r"error 0, (remote relay rejected permanently: )?twin \d+ is not admitted to this relay"
LOOKUP_DENIED = r"error 500, other: site \d+ is not shared with"  # by the relay, before the gateway has the directory
CALL_ERRORS = {
    "removed": f"its receiver was removed|{NOT_ADMITTED}|{UNROUTED}",
    "unshared": f"{ENDED}|{LOOKUP_DENIED}|{UNROUTED}",
    "forged": f"its receiver was removed|{NOT_ADMITTED}|{ENDED}|{UNROUTED}",
    "suspended": f"error 403|{NOT_ADMITTED}|{UNROUTED}",
    "new holder": "twin accept",
    "missing": f"error 103|{UNROUTED}",
    "relay lost data": f"error 103|{UNROUTED}",
    "lost grant": r"error 403, site \d+ is not shared with",  # until the grant has returned, or is repeated
    "usurped": "twin accept",
    "forged move": "is not, or no longer, a relay of the network",  # until the receiver has updated its record
    "outage": f"registry|{TIMEOUT}",
    "receiver lost data": "error 106",
}
"""Further errors of calls, which do not wait as durable messages do."""

LOST_DATA = {"sender lost data", "receiver lost data"}
INTERRUPTIONS = ("restart", "follow", "repair", "move", "tls", "copy", "flush", "empty", "remove-relay", "replace-key")
INTERRUPTIONS += (*JOINS, *RESTORES, *THEFTS)  # a new site's gateway needs time to connect


class Route:
    """A sender, a destination as the sender writes it, and every site that has had that name."""

    def __init__(self, model: Model, sender: str, destination: str) -> None:
        self._model = model
        self.sender = model.sites[sender]
        self.name, _, network = destination.partition("@")
        self.network = network or self.sender.network
        self.holders = [model.sites[site] for site in model.networks[self.network].holders[self.name]]
        self.ends: list[Site] = [self.sender, *self.holders]
        self.networks = {self.network, self.sender.network}

    def obstacles(self) -> set[str]:
        """The reasons for a failure that hold now."""
        model = self._model
        relays = [relay for network in self.networks for relay in model.relays_of(network)]
        is_usurped = self.name in model.networks[self.network].usurped
        holds = {
            "removed": any(site.removed for site in self.ends),
            "suspended": any(site.suspended for site in self.ends),
            "unshared": len(self.networks) > 1 and not all(map(model.is_shared, self.ends)),
            "new name": not model.holder(self.network, self.name),
            "new holder": len(self.holders) > 1,
            "forged": any(model.is_cut_by_forgery(self.sender, site) for site in self.holders),
            "forged move": model.has_forged_move(self.network),
            "missing": any(site.missing for site in self.ends),
            "usurped": is_usurped,
            "unpinned": is_usurped and not model.has_pinned(self.sender, self.network, self.name),
            "outage": model.forged or any(map(model.is_cut_off, self.ends)),
        }
        holds["outage"] = holds["outage"] or not all(machine.running for machine in (*relays, *self.ends))
        return {reason for reason in holds if holds[reason]}

    def effects(self, action: Action) -> set[str]:
        """The reasons for a failure that an action gives for a moment."""
        kind, subject = action[:2]
        at_receiver = any(site.id == subject for site in self.holders)
        at_relay = subject in self._model.relays or kind in THEFTS
        is_near = at_receiver or subject == self.sender.id or (at_relay and network_of(subject) in self.networks)
        repeats = self._model.repeats
        loses_data = kind in ("flush", "empty", "restore")
        is_pinned = self._model.has_pinned(self.sender, self.network, self.name)
        holds = {
            "name flushed": kind == "flush" and at_relay and is_near and not is_pinned,
            "new name": at_receiver and kind in (*JOINS, "rename"),
            "missing": any(change[0] in JOINS and self._model.sites[change[1]] in self.ends for change in repeats),
            "lost grant": len(self.networks) > 1 and any(change[0] in ("group", "share") for change in repeats),
            "outage": is_near and kind in INTERRUPTIONS,
            "relay lost data": is_near and at_relay and kind in ("flush", *RESTORES, *THEFTS),
            "sender lost data": loses_data and subject == self.sender.id,
            "receiver lost data": loses_data and at_receiver,
        }
        return {reason for reason in holds if holds[reason]}

    def may_wait(self, attempt: Attempt) -> bool:
        """Whether the manual lets a durable message wait, although all machines run."""
        holder = self._model.holder(self.network, self.name)
        if self.sender.removed or any(site.suspended and not site.removed for site in self.ends):
            return True
        if attempt.arrived:
            return False
        if "unknown guest" in attempt.reasons and not (holder and self._model.may_talk(self.sender, holder)):
            return True  # the partner may yet share a site of that name
        if holder is None:  # a name that was never resolved, or is followed, waits for its next holder
            return len(self.holders) > 1 or not self._model.has_pinned(self.sender, self.network, self.name)
        return len(self.holders) > 1 and not self._model.may_talk(self.sender, holder)


def work(model: Model) -> Iterator[Probe]:
    """The messages to send before an action. No service takes a `late` one until the last action is done."""
    for sender in model.sites.values():
        for receiver in model.sites.values():
            if sender.running and receiver is not sender and model.may_talk(sender, receiver):
                name = full_name(sender, receiver.network, receiver.name)
                for command, durable in (("late", True), ("open", True), ("open", False)):
                    yield Probe(sender.id, name, command, durable, receiver.id, True)


class Ledger:
    """All messages of the sites. Each collects the reasons that arise while it has no outcome.

    It starts with the reasons since its route was last settled, because a site may hear of a change late.
    """

    def __init__(self, model: Model) -> None:
        self._model = model
        self._attempts: list[Attempt] = []
        self._recent: dict[tuple[str, str], set[str]] = defaultdict(set)
        self._in_backup: dict[str, list[Attempt]] = {}

    def add(self, attempt: Attempt, *reasons: str) -> Attempt:
        """Record a message that was just pushed."""
        attempt.reasons.update(reasons, self._recent[attempt.probe[:2]])
        if "@" in attempt.probe.destination and attempt.reasons & {"unshared", "removed", "new name"}:
            attempt.reasons.add("unknown guest")
        self._attempts.append(attempt)
        return attempt

    def note(self, action: Action) -> None:
        """Record an action that the model has just applied."""
        reasons = {key: route.obstacles() | route.effects(action) for key, route in self._routes()}
        for key in reasons.keys() - self._recent.keys():  # a new name is reached through the same relays
            if any("outage" in found for known, found in self._recent.items() if _way(*known) == _way(*key)):
                reasons[key].add("outage")
        for key, found in reasons.items():
            self._recent[key] |= found - LOST_DATA
        for attempt in self._attempts:
            found = reasons[attempt.probe[:2]]
            if not attempt.outcomes or (action[0] == "restore" and found & LOST_DATA):  # a backup revives messages
                attempt.reasons |= found
        self._note_backups(*action[:2])

    def _note_backups(self, kind: str, machine: str) -> None:
        if kind == "backup":
            sent = (attempt for attempt in self._attempts if attempt.probe.sender == machine)
            self._in_backup[machine] = [attempt for attempt in sent if not attempt.outcomes]
        if kind == "restore":
            for attempt in self._in_backup.get(machine, ()):
                if attempt.arrived or attempt.outcomes:
                    attempt.reasons.add("revived")

    def settle(self) -> None:
        """Record that the machines that are connected have heard of every change."""
        for key, route in self._routes():
            if "outage" not in (obstacles := route.obstacles()):
                self._recent[key] = obstacles

    def is_waiting(self, site: str) -> bool:
        """Whether a request or a response may still wait at this site."""
        routes = (
            (attempt, Route(self._model, *attempt.probe[:2])) for attempt in self._attempts if not attempt.outcomes
        )
        return any(self._model.sites[site] in route.ends and route.may_wait(attempt) for attempt, route in routes)

    def unfinished(self, unaccepted: Container[int] = ()) -> Iterator[Violation]:
        """Messages that lack their outcome. `unaccepted` has the `id` of each that a gateway cannot accept yet."""
        for attempt in self._attempts:
            if not attempt.outcomes and "sender lost data" not in attempt.reasons and id(attempt) not in unaccepted:
                route = Route(self._model, *attempt.probe[:2])
                if route.sender.running and not (attempt.probe.durable and route.may_wait(attempt)):
                    yield Violation("no-outcome", str(attempt))

    def wrong(self) -> Iterator[Violation]:
        """Violations that waiting cannot undo."""
        for attempt in self._attempts:
            holders = {site.id for site in Route(self._model, *attempt.probe[:2]).holders}
            if set(attempt.arrived) - holders and "unpinned" not in attempt.reasons:
                yield Violation("wrong-site", str(attempt))
            if max(len(attempt.arrived), attempt.outcomes) > 1 and not attempt.reasons & LOST_DATA:
                yield Violation("duplicate", str(attempt))
            if attempt.error and not _is_explained(attempt):
                yield Violation("unexplained-failure", str(attempt))

    def _routes(self) -> Iterator[tuple[tuple[str, str], Route]]:
        for sender in self._model.sites.values():
            for network, state in self._model.networks.items():
                for name in state.holders:
                    key = sender.id, full_name(sender, network, name)
                    yield key, Route(self._model, *key)


def _way(sender: str, destination: str) -> tuple[str, str]:
    return sender, destination.partition("@")[2]


def _is_explained(attempt: Attempt) -> bool:
    tables = [ERRORS] if attempt.probe.durable else [ERRORS, CALL_ERRORS]
    reasons = set(attempt.reasons)
    if attempt.arrived and "unshared" in reasons:  # nothing is sent to a site that is no longer shared
        reasons.add("response dropped")
    return any(re.search(table[reason], attempt.error) for table in tables for reason in reasons & table.keys())
