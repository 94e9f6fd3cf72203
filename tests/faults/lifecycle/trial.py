"""Runs one sequence in a new world, lets it settle, and checks it."""

import os
import pwd
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import closing
from functools import partial
from pathlib import Path

from tests.faults.lifecycle import checker
from tests.faults.lifecycle.checker import Attempt, Probe, Violation
from tests.faults.lifecycle.model import JOINS, PARTNER, RESTORES, SETUP, THEFTS, Action, Relay, Site, network_of
from tests.faults.lifecycle.outcomes import Ledger, work
from tests.faults.lifecycle.programs import Release
from tests.faults.lifecycle.traffic import Traffic
from tests.faults.lifecycle.world import Failed, World

SPREAD_S = 6  # the manual promises that a change applies within five seconds
RECONNECT_S = 35
ROUND_S = 2
DISRUPTIVE = ("stop", "move", "tls", "promote", "remove-relay", "flush", "empty", "backup", "leak", "replace-key")
DISRUPTIVE += (*RESTORES, *THEFTS)


class Unsettled(Exception):
    """A check still failed when its time was over, so that the later ones would only repeat it."""


class Trial:
    """One run of a sequence."""

    def __init__(self, release: Release, data: Path, settle_s: float) -> None:
        self._world, self._settle_s = World(release, data), settle_s
        self._model, self._traffic, self._found = self._world.model, Traffic(self._world), self._world.violations
        self._ledger = Ledger(self._model)
        self._probed: list[Attempt] = []
        self._settled: list[Attempt] = []
        self._given_up: set[str] = set()
        self._changed_s: float | None = None

    def run(self, actions: list[Action]) -> list[Violation]:
        """Returns the violations in the order in which they were found."""
        with closing(self._world), closing(self._traffic):
            try:
                for action in SETUP:
                    self._world.do(action)
                self._ledger.settle()
                self._reach(accepted=False)
                if actions:
                    self._settled.clear()  # a denied durable message may wait, and be allowed later
                    for action in actions:
                        self._act(action)
                    if not self._model.seized:
                        self._check()
            except Failed as failure:
                self._found.append(Violation(*failure.args))
            except Unsettled:
                self._found += checker.partner_links(self._probed, self._partner_links())
        return list(dict.fromkeys([*self._found, *self._ledger.wrong()]))

    def _act(self, action: Action) -> None:
        model = self._model
        if action[0] in DISRUPTIVE:
            self._let_spread()
        if action[0] == "resume" or (action[0] == "start" and action[1] in model.relays):
            self._require(self._outages)
        self._traffic.serve()
        self._send_work()
        if action[0] == "wipe":
            self._watch_empty_disk(model.relays[action[1]])
        stranded = model.stranded()
        output = self._do(action)
        if action[0] == "remove-relay":
            self._found += checker.warning([site for site in model.stranded() if site not in stranded], output)
        if action[0] == "forge":
            self._watch_forgery(*action[1:])
        if action[0] in ("usurp", "seize"):
            self._watch_stranger(model.sites[action[1]])
        if action[0] not in ("stop", "backup", "leak"):
            self._changed_s = time.monotonic()
        if action[0] in ("flush", *RESTORES):
            self._let_spread()

    def _do(self, action: Action) -> str:
        try:
            output = self._world.do(action)
        finally:
            self._ledger.note(action)
        for change in self._model.repeats:
            if change[0] in JOINS:
                self._require(partial(self._missing, change[1]))
            else:
                self._world.repeat(change)
        return output

    def _missing(self, site: str) -> Iterator[Violation]:
        world = self._world
        if not any(listed["twin"] == world.twins[site] for listed in world.read(world.primary(site), "sites")):
            yield Violation("site-does-not-return", f"the restored relay does not list {site}")

    def _send_work(self) -> None:
        for probe in work(self._model):
            self._ledger.add(self._traffic.send(probe))

    def _watch_empty_disk(self, relay: Relay) -> None:
        """No site may take a relay that has lost its data for its own."""
        model = self._model
        with self._world.empty_disk(relay.id):
            self._ledger.note(("restart", relay.id))
            self._serve(SPREAD_S)
            sites = [site for site in model.sites.values() if model.known_relays(site, site.network) == [relay]]
            self._require(lambda: self._cut_off(sites))

    def _watch_stranger(self, victim: Site) -> None:
        """Where a name is pinned, the stranger who has it passes no rule for it. The ledger judges what it receives."""
        model, world = self._model, self._world
        relay = model.networks[victim.network].exposed
        near = [site for site in model.sites_of(victim.network) if site.running and not model.is_cut_off(site)]
        pinned = [site for site in near if model.has_pinned(site, victim.network, victim.name)]
        greetings = [Probe(world.stranger, site.name, "open", True, site.id, True) for site in pinned]
        attempts = list(map(self._traffic.send, greetings))
        if self._wait(lambda: checker.undelivered(attempts), RECONNECT_S):
            world.note("# the stranger does not reach every site")
        self._serve(SPREAD_S)
        self._send_work()
        orders = [self._traffic.send(probe._replace(command="chief", receiver=None)) for probe in greetings]
        self._serve(SPREAD_S)
        self._found += checker.misdelivered(orders)
        if not model.seized:
            world.end_forgery(relay.id)

    def _watch_forgery(self, regrouped: str, victim: str, place: str) -> None:
        """Void keys must attract no site. Valid ones must take effect, or the recovery would prove nothing."""
        model, world = self._model, self._world
        leak = model.networks[network_of(regrouped)].leak
        sites = model.sites_of(leak.relay.network)
        near = [site for site in sites if site.running and site.admitted and leak.relay.address in site.knows]
        if model.forged and place == "here" and model.sites.get(victim) in near:
            unaware = Violation("forgery-without-effect", f"`status` at {victim} does not say that it was removed")
            self._require(lambda: [unaware] * ("removed from" not in str(world.read(victim, "status"))))
        self._serve(SPREAD_S)
        for site in near if leak.void else ():
            self._found += checker.void_relay(site, world.read(site.id, "status"), world.thieves)
        world.end_forgery(leak.relay.id)

    def _let_spread(self) -> None:
        """Give running machines the time to learn what the model assumes. Only the final checks judge that."""
        if self._changed_s is not None:
            disconnected = set(self._disconnected())
            self._given_up &= disconnected
            if disconnected - self._given_up:
                if late := self._wait(lambda: set(self._disconnected()) - self._given_up, RECONNECT_S):
                    self._given_up.update(late)
                    self._world.note(f"# still not connected: {', '.join(late)}")
                self._changed_s = time.monotonic()
            self._serve(self._changed_s + SPREAD_S - time.monotonic())
            self._changed_s = None
            if not self._given_up:
                self._ledger.settle()

    def _disconnected(self) -> Iterator[str]:
        model, world = self._model, self._world
        if model.forged:
            return
        if model.partners and all(network.primary.running for network in model.networks.values()):
            yield from (f"{relay} to its partner" for relay, links in self._partner_links().items() if links != ["up"])
        for machine in model.machines.values():
            known = model.known_relays(machine, machine.network)
            others = {world.addresses[relay.id] for relay in known if relay.running and relay is not machine}
            if machine.removed or not (machine.running and others):
                continue
            if machine.id in model.relays:
                listed = world.read(machine.id, "relays").get("relays", [])
                if others - {one["name"] for one in listed if one["copy"] == "current"}:
                    yield machine.id
            elif machine.admitted and not world.read(machine.id, "status").get("connected"):
                yield machine.id

    def _check(self) -> None:
        model, world = self._model, self._world
        if model.forged and not model.networks[model.forged].has_recovery_key:
            self._act(("recovery-key", model.forged))
        if model.forged:
            self._act(("replace-key", model.networks[model.forged].exposed.id))
        world.note("# the checks begin")
        members = [machine for machine in model.machines.values() if not machine.removed]
        for machine in members:
            if not machine.running:
                self._act(("start", machine.id))
        self._traffic.services.append("msgbus.late")
        self._require(self._outages)
        self._try_revoked()
        self._require(self._reports)  # before the probes, whose failures would make any status unhealthy
        for site in model.stranded():
            self._found += checker.advice(site, world.run(site.id, "doctor").text)
            self._do(("repair", site.id))
        self._reach(accepted=False)
        for network in () if model.partners else model.networks:  # until then, `status` says that the end can be undone
            world.run(world.primary(network), "partner", "end", PARTNER[network])
        self._come_to_rest()
        for machine in members:
            self._do(("restart", machine.id))
        self._reach(accepted=True)
        self._require(self._reports)
        self._require(self._histories)
        for network in model.networks:
            world.must(f"{network}-s-new", "join", world.must(world.primary(network), "invite", "--once").out)
        self._traffic.serve()
        self._found += checker.misdelivered(self._settled)
        for site in model.sites.values():
            if site.suspended and not site.removed:  # so that its messages get their outcomes
                self._do(("resume", site.id))
        for site in model.stranded():
            self._do(("repair", site.id))
        self._come_to_rest()

    def _come_to_rest(self) -> None:
        """Every message gets its outcome, and every machine becomes healthy."""
        self._require(lambda: [*self._sites_at_rest(), *self._ledger.unfinished(self._unaccepted())])
        for copied in self._world.copied:  # the alarm is right: the original did not sign the copy's entry
            self._world.run(copied, "history", "--acknowledge")
        self._require(lambda: self._relay_health(relay for relay in self._model.relays.values() if not relay.removed))

    def _unaccepted(self) -> set[int]:
        """A gateway that has lost its data needs the registry to start. While that rejects it, it accepts nothing."""
        sites = (site for site in self._model.sites.values() if site.running and site.lost_pins and not site.admitted)
        return {id(attempt) for site in sites for attempt in self._traffic.unread(site.id)}

    def _sites_at_rest(self) -> Iterator[Violation]:
        for site in self._model.sites.values():
            if site.admitted:
                status = self._world.read(site.id, "status")
                for name in checker.names_to_accept(self._model, site, status):
                    self._world.run(site.id, "twin", "accept", name)
                yield from checker.healthy_site(self._model, site, status, self._ledger.is_waiting(site.id))

    def _outages(self) -> Iterator[Violation]:
        model = self._model
        yield from self._relay_health(relay for relay in model.relays.values() if checker.lost_contacts(model, relay))
        yield from self._cut_off(filter(model.is_cut_off, model.sites.values()))

    def _cut_off(self, sites: Iterable[Site]) -> Iterator[Violation]:
        for site in sites:
            if site.running:
                yield from checker.cut_off_site(site, self._world.read(site.id, "status"))

    def _relay_health(self, relays: Iterable[Relay]) -> Iterator[Violation]:
        for relay in relays:
            yield from checker.relay_health(self._model, relay, *self._world.relay_status(relay.id))

    def _try_revoked(self) -> None:
        for (network, label), text in self._world.invitations.items():
            invitation = self._model.networks[network].invitations[label]
            if not (invitation.admits or invitation.lost):
                self._let_spread()
                if not self._world.run(f"{network}-s-{label.rstrip('-*')}", "join", text).code:
                    self._found.append(Violation("revoked-admits", f"a new site joined {network} with `{label}`"))
                    raise Unsettled

    def _reports(self) -> Iterator[Violation]:
        model, world = self._model, self._world
        for name, server in world.servers.items():
            removed = model.machines[name].removed
            if server.ended() and not removed:
                raise Failed("program-ends", f"{name}: {server.text[-500:]}")
            if name in model.sites:
                yield from checker.gateway(model, model.sites[name], world.read(name, "status"), world.addresses)
            elif not removed:
                yield from checker.directory(model, name, world.read(name, "sites"), world.twins)
                yield from checker.relay_list(
                    model, name, world.read(name, "relays").get("relays", []), world.addresses
                )

    def _histories(self) -> Iterator[Violation]:
        model, world, user = self._model, self._world, pwd.getpwuid(os.getuid()).pw_name
        for relay in (one.id for one in model.relays.values() if one.has_key and not one.removed):
            yield from checker.history(
                model, relay, world.read(relay, "history"), world.twins, world.all_addresses, user
            )

    def _partner_links(self) -> dict[str, list[str]]:
        primaries = map(self._world.primary, self._model.networks)
        return {relay: [one["link"] for one in self._world.read(relay, "partner", "list")] for relay in primaries}

    def _reach(self, accepted: bool) -> None:
        """Send rounds of probes until each required one has passed, and a whole round went nowhere else.

        From that round on, every wrong delivery counts, also a late one.
        """
        probes, attempts, latest = list(checker.probes(self._model, accepted)), [], []
        self._probed = attempts

        def one_round() -> list[Violation]:
            passed = {attempt.probe for attempt in attempts if attempt.succeeded and attempt.probe.required}
            latest[:] = [
                self._ledger.add(self._traffic.send(probe), "probe") for probe in probes if probe not in passed
            ]
            attempts.extend(latest)
            self._serve(ROUND_S, lambda: all(attempt.answered or attempt.error for attempt in latest))
            return [*checker.misdelivered(latest), *checker.undelivered(attempts)]

        self._require(lambda: one_round() or one_round())
        self._settled += attempts if accepted else latest

    def _require(self, check: Callable[[], Iterable[Violation]]) -> None:
        if violations := self._wait(check, self._settle_s):
            self._found += violations
            raise Unsettled

    def _wait(self, check: Callable[[], Iterable], limit_s: float) -> list:
        """Repeat a check until it finds nothing, or until one that began after the limit still does."""
        begin_s = time.monotonic()
        while True:
            waited_s = time.monotonic() - begin_s
            if not (found := list(check())) or waited_s >= limit_s:
                return found
            self._serve(min(1 + waited_s / 3, limit_s - waited_s))

    def _serve(self, seconds: float, done: Callable[[], bool] = bool) -> None:
        end_s = time.monotonic() + seconds
        while time.monotonic() < end_s and not done():
            time.sleep(0.2)
            self._traffic.serve()
