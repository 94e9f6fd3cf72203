"""Two networks as their operators expect them to be: which actions are possible, and what each one changes.

Pure, and independent of the product. A machine is called `acme-r1` (a relay) or `acme-s1` (a site). That never changes,
unlike the name of its site.
"""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from itertools import permutations, product

Action = tuple[str, ...]
"""A kind and its arguments, such as `("rename", "acme-s1", "depot")`."""
Address = tuple[str, int]
"""A relay, and how often it had moved."""

PARTNER = {"acme": "globex", "globex": "acme"}
NAMES = ("hq", "shop", "depot", "lab")
INVITATIONS = ("fleet", "vans", "kiosks")
PATTERN, USES = "till-*", 2  # of the invitation for a fleet
GROUP = "@staff"
RELAYS_MAX = SITES_MAX = 4  # in each network, including removed ones
FIRST_SITES = {"acme-s1": "hq", "acme-s2": "shop", "globex-s1": "hq"}
JOINS = ("add-site", "reuse-name", "join", "enrol")
RESTORES = ("restore", "restore-over", "wipe")
THEFTS = ("forge", "usurp", "seize")
WITHDRAWALS = ("ungroup", "suspend", "unshare", "remove", "revoke", "remove-relay", "end")
UNREPEATABLE = ("add-relay", "promote", "partner", "replace-key")  # no single command repeats these after a restore


def parse(text: str) -> list[Action]:
    """Read actions that are separated by semicolons."""
    return [tuple(part.split()) for part in text.split(";") if part.strip()]


def written(actions: Iterable[Action]) -> str:
    """The text that `parse` reads."""
    return "; ".join(map(" ".join, actions))


SETUP = parse(
    "create acme-r1; create globex-r1; add-site acme-s1 hq; add-site acme-s2 shop; add-site globex-s1 hq;"
    "group acme-s1; group globex-s1; partner acme; invite acme fleet; invite globex fleet;"
    "backup acme-r1; backup globex-r1"
)


def network_of(subject: str) -> str:
    """The network of a machine; a network's name stands for itself."""
    return subject.partition("-")[0]


@dataclass
class Machine:
    """What relays and sites have in common."""

    id: str
    knows: set[Address] = field(default_factory=set)
    running: bool = True
    removed: bool = False
    backup: int | None = None  # the network's version in its last backup

    @property
    def network(self) -> str:
        return network_of(self.id)


@dataclass
class Relay(Machine):
    """A relay. `version` is the last change of its network that it has seen."""

    version: int = 0
    moves: int = 0
    has_key: bool = True
    tls: str = "own"
    tls_in_backup: str = "own"  # its settings are restored with its data

    @property
    def address(self) -> Address:
        return self.id, self.moves


@dataclass
class Site(Machine):
    """A site with its gateway."""

    name: str = ""
    in_group: bool = False
    suspended: bool = False
    follows: bool = False  # it accepts a name's new holder by itself
    lost_pins: bool = False
    missing: bool = False  # its relay was restored from a backup without it, and it has not connected since

    @property
    def admitted(self) -> bool:
        return not (self.removed or self.suspended)


@dataclass
class Invitation:
    """An invitation for several sites, with the addresses that its text states."""

    addresses: set[Address]
    revoked: bool = False
    uses: int = 0  # counted only for a fleet
    lost: bool = False  # it is newer than a restored backup

    @property
    def admits(self) -> bool:
        return not self.revoked and self.uses < USES


@dataclass
class Leak:
    """A primary's backup in other hands. `contents` are the sites and the partner in it."""

    relay: Relay
    contents: list[str]
    void: bool = False  # its keys were replaced
    only_own: bool = True  # every real change since then has the origin `own` at that relay


@dataclass
class Network:
    """The rest of a directory. `holders` has every site that ever had a name."""

    primary: Relay
    version: int = 0
    shared: set[str] = field(default_factory=set)
    invitations: dict[str, Invitation] = field(default_factory=dict)
    holders: dict[str, set[str]] = field(default_factory=dict)
    history: list[tuple[Action, Address]] = field(default_factory=list)  # each change, with the relay that made it
    changes: list[tuple[int, Action]] = field(default_factory=list)  # with their versions
    lost: list[Action] = field(default_factory=list)  # the changes that the operator has yet to repeat
    has_gaps: bool = False  # a restore has lost a part of its history
    usurped: set[str] = field(default_factory=set)  # the names that a thief has given to a stranger
    has_recovery_key: bool = False
    replaced: int = 0  # the version of the last replacement
    leak: Leak | None = None

    @property
    def exposed(self) -> Relay | None:
        """The relay whose present keys have leaked."""
        return self.leak.relay if self.leak and not self.leak.void else None


class Model:
    """The state after some actions, which begin with `SETUP`."""

    def __init__(self, actions: Iterable[Action] = ()) -> None:
        self.networks: dict[str, Network] = {}
        self.relays: dict[str, Relay] = {}
        self.sites: dict[str, Site] = {}
        self.partners = False
        self.repeats: list[Action] = []  # the lost changes that the last action has made due
        self.forged: str | None = None  # the network with forged changes. The rest of the model never has them
        self.seized = False  # a thief has made the first recovery key, so that the network cannot be recovered
        self._forgery: Action = ()
        self._forged_end_is_final = False
        for action in actions:
            self.apply(action)

    @property
    def machines(self) -> dict[str, Machine]:
        return {**self.relays, **self.sites}

    def relays_of(self, network: str) -> list[Relay]:
        """The relays that were not removed."""
        return [relay for relay in self.relays.values() if relay.network == network and not relay.removed]

    def sites_of(self, network: str) -> list[Site]:
        """The sites that were not removed."""
        return [site for site in self.sites.values() if site.network == network and not site.removed]

    def holder(self, network: str, name: str) -> Site | None:
        """The site that has this name now."""
        return next((site for site in self.sites_of(network) if site.name == name), None)

    def may_talk(self, one: Site, other: Site) -> bool:
        """Whether the directories allow messages between two sites."""
        shared = self.is_shared(one) and self.is_shared(other)
        return one.admitted and other.admitted and (one.network == other.network or shared)

    def is_shared(self, site: Site) -> bool:
        """Whether the site is shared with the partner."""
        shared = self.networks[site.network].shared
        return site.id in shared or (site.in_group and GROUP in shared)

    def is_cut_off(self, site: Site) -> bool:
        """Whether no running relay can serve the site."""
        return not (site.admitted and any(relay.running for relay in self.known_relays(site, site.network)))

    def is_cut_by_forgery(self, one: Site, other: Site) -> bool:
        """Whether a forged change, not yet void, may forbid messages between two sites."""
        if not self.forged or self._forgery[0] != "forge":
            return False
        _, regrouped, victim, _ = self._forgery
        pair = one.id, other.id
        return victim in pair or (one.network != other.network and (regrouped in pair or victim in PARTNER))

    def has_forged_move(self, network: str) -> bool:
        """Whether the directory may list a thief's address for a relay."""
        return self.forged == network and self._forgery[-1] == "away"

    def has_pinned(self, site: Site, network: str, name: str) -> bool:
        """Whether the site has certainly pinned that name, which it does with the probes after `SETUP`."""
        is_first = any(FIRST_SITES.get(holder) == name for holder in self.networks[network].holders[name])
        was_reachable = site.network == network or FIRST_SITES.get(site.id) == name == "hq"
        is_another = site.id in FIRST_SITES and site.id not in self.networks[network].holders[name]
        return is_first and was_reachable and is_another and not (site.follows or site.lost_pins)

    def may_need_accept(self, site: Site, network: str, name: str) -> bool:
        """Whether the site may have pinned another twin than the name's holder."""
        state = self.networks[network]
        is_misled = name in state.usurped and not self.has_pinned(site, network, name)
        return not site.follows and (len(state.holders.get(name, ())) > 1 or is_misled)

    def known_relays(self, machine: Machine, network: str) -> list[Relay]:
        """The network's relays whose present address the machine can know."""
        return [relay for relay in self.relays_of(network) if relay.address in machine.knows]

    def stranded(self) -> list[Site]:
        """The admitted sites all of whose known addresses are gone."""
        return [site for site in self.sites.values() if site.admitted and not self.known_relays(site, site.network)]

    def possible(self) -> list[Action]:
        """Every action that must succeed now. After a forgery, little is promised until the key is replaced."""
        if self.seized:
            return []
        if self.forged:
            sites = (site for site in self.sites.values() if not site.removed)
            return [*self._replacements(self.forged), *(("stop" if one.running else "start", one.id) for one in sites)]
        actions = [action for machine in self.machines.values() for action in self._at_machine(machine)]
        for name, network in self.networks.items():
            if network.primary.running:
                actions += [*self._for_sites(name), *self._for_relays(name), *self._for_partner(name)]
                actions += [*self._for_fleet(name), *self._for_keys(name)]
        return actions

    def apply(self, action: Action) -> None:
        """Do an action, and let all running machines learn what they can."""
        kind, subject, *rest = action
        if kind == "create":
            self.relays[subject] = Relay(subject)
            self.networks[network_of(subject)] = Network(self.relays[subject])
        elif not self._change_machine(action):
            network = self.networks[network_of(subject)]
            self._change_directory(network, kind, subject, *rest)
            network.history.append((action, network.primary.address))
            for changed in self.networks.values() if kind in ("partner", "end") else [network]:
                changed.primary.version = changed.version = changed.version + 1
                changed.changes.append((changed.version, action))
        leak = self.networks[network_of(subject)].leak
        if leak and subject in self.relays and kind in ("promote", "move", "tls", "copy", "flush", *RESTORES):
            leak.only_own = False
        fleet = self.networks[network_of(subject)].invitations.get(PATTERN)
        if fleet and subject in self.relays and kind in ("promote", "move", "copy", "restore", "wipe"):
            fleet.revoked = True  # the relay ends it if it may have missed a use
        self._spread()
        self.repeats = [change for network in self.networks.values() for change in self._repeat(network)]
        self._spread()
        if kind == "replace-key" and self._forged_end_is_final:
            self._confirm_end(network_of(subject))

    def _confirm_end(self, network: str) -> None:
        """Without a recovery key, a forged end is final if the partner hears of it. The operator removes that doubt."""
        self._forged_end_is_final = False
        repeats = self.repeats
        self.apply(("end", network))
        self.repeats = [*repeats, ("end", network)]

    def _since_backup(self, relay: Relay) -> list[Action]:
        """The changes that a restore loses, because no other running relay returns them."""
        if any(one is not relay and relay.address in one.knows for one in self._current(relay.network)):
            return []
        return [change for version, change in self.networks[relay.network].changes if version > relay.backup]

    def _restore(self, network: Network, relay: Relay) -> None:
        relay.tls = relay.tls_in_backup
        if not (lost := self._since_backup(relay)):
            return
        if relay is not network.primary:
            relay.version = relay.backup
            return
        network.has_gaps = True
        network.history = [line for line in network.history if line[0] not in lost]
        for kind, subject, *rest in lost:
            if kind in JOINS:
                self.sites[subject].missing = True
            if kind in ("invite", "invite-fleet"):
                network.invitations[rest[0]] = Invitation(set(), revoked=True, lost=True)
        if len(self.relays_of(relay.network)) > 1:  # restored invitations wait for the other relays
            for invitation in network.invitations.values():
                invitation.addresses = set()
        network.lost = list(dict.fromkeys(network.lost + lost))

    def _repeat(self, network: Network) -> list[Action]:
        """Withdrawals are repeated at once. Other changes of a missing site wait until it has returned."""
        if not (network.lost and network.primary.running):
            return []
        for site in self.sites_of(network.primary.network):
            site.missing &= not site.running or self.is_cut_off(site)
        missing = {site.id for site in self.sites_of(network.primary.network) if site.missing}
        due = [change for change in network.lost if change[0] in WITHDRAWALS or missing.isdisjoint(change)]
        network.lost = [change for change in network.lost if change not in due]
        if due:
            network.primary.version = network.version = network.version + 1
            network.changes += [(network.version, change) for change in due]
        return sorted(filter(self._still_holds, due), key=lambda change: change[0] not in WITHDRAWALS)

    def _still_holds(self, change: Action) -> bool:
        kind, subject = change[:2]
        network = self.networks[network_of(subject)]
        if any(self.sites[word].removed for word in change if word in self.sites):
            return kind == "remove"
        match kind:
            case "group" | "ungroup":
                return self.sites[subject].in_group == (kind == "group")
            case "suspend" | "resume":
                return self.sites[subject].suspended == (kind == "suspend")
            case "share" | "unshare":
                return self.partners and (change[2] in network.shared) == (kind == "share")
            case "rename":
                return self.sites[subject].name == change[2]
            case "invite" | "invite-fleet" | "revoke":
                return not network.invitations[change[2]].lost
        return True

    def _current(self, network: str) -> list[Relay]:
        return [one for one in self.relays_of(network) if one.running and one.version == self.networks[network].version]

    def _unused(self, prefix: str, most: int) -> list[str]:
        return [name for number in range(1, most + 1) if (name := f"{prefix}{number}") not in self.machines]

    def _at_machine(self, machine: Machine) -> Iterator[Action]:
        if machine.running:
            yield "stop", machine.id
        if machine.removed:
            return
        yield "restart" if machine.running else "start", machine.id
        yield "backup", machine.id
        if isinstance(machine, Relay) and machine.backup is not None:
            yield "copy", machine.id
        if machine.running:
            yield "flush", machine.id
        if machine.running and isinstance(machine, Relay):
            yield from self._at_relay(machine)
        elif machine.running:
            yield "empty", machine.id
            if not machine.follows:
                yield "follow", machine.id
            if machine.backup is not None:
                yield "restore", machine.id

    def _at_relay(self, relay: Relay) -> Iterator[Action]:
        network, current = self.networks[relay.network], self._current(relay.network)
        yield "tls", relay.id, "ca" if relay.tls == "own" else "own"
        # If two relays move without seeing each other, neither can find the other.
        if self._knows_its_peers(relay):
            yield "move", relay.id
        if relay is not network.primary and relay in current and relay.has_key:
            yield "promote", relay.id
        if relay.backup is not None:
            if relay.backup >= network.replaced:
                yield "restore-over", relay.id
            if not any(change[0] in UNREPEATABLE for change in self._since_backup(relay)):
                yield "restore", relay.id
                yield "wipe", relay.id

    def _for_sites(self, name: str) -> Iterator[Action]:
        network = self.networks[name]
        free = [one for one in NAMES if not self.holder(name, one)]
        machines = self._unused(f"{name}-s", SITES_MAX)
        for one in free:
            yield from (("reuse-name" if one in network.holders else "add-site", new, one) for new in machines)
        for label in INVITATIONS:
            if not (invitation := network.invitations.get(label)):
                yield "invite", name, label
            elif not invitation.revoked:
                yield "revoke", name, label
                usable = {relay.address for relay in self._current(name)}
                if invitation.addresses & usable and label not in network.holders:
                    yield from (("join", new, label) for new in machines)
        for site in self.sites_of(name):
            if not site.missing:
                yield from (("rename", site.id, one) for one in free)
            if site.in_group or not site.missing:
                yield "ungroup" if site.in_group else "group", site.id
            yield "resume" if site.suspended else "suspend", site.id
            if len(self.sites_of(name)) > 1:
                yield "remove", site.id

    def _for_relays(self, name: str) -> Iterator[Action]:
        primary = self.networks[name].primary
        yield from (("add-relay", new) for new in self._unused(f"{name}-r", RELAYS_MAX))
        if self._knows_its_peers(primary):
            yield from (("remove-relay", relay.id) for relay in self.relays_of(name) if relay is not primary)

    def _for_partner(self, name: str) -> Iterator[Action]:
        sites = [site for site in self.sites_of(name) if not site.missing]
        shared = self.networks[name].shared
        if self.partners:
            yield "end", name
            for what in [site.id for site in sites] + [GROUP] * any(site.in_group for site in sites):
                yield "unshare" if what in shared else "share", name, what
        elif self.networks[PARTNER[name]].primary.running:
            yield "partner", name

    def _for_fleet(self, name: str) -> Iterator[Action]:
        if not (invitation := self.networks[name].invitations.get(PATTERN)):
            yield "invite-fleet", name, PATTERN
        elif invitation.admits and invitation.addresses & {relay.address for relay in self._current(name)}:
            chosen = PATTERN.replace("*", str(invitation.uses + 1))
            yield from (("enrol", new, chosen) for new in self._unused(f"{name}-s", SITES_MAX))

    def _for_keys(self, name: str) -> Iterator[Action]:
        network = self.networks[name]
        if network.lost:  # a replacement would drop the missing sites
            return
        if not network.exposed:
            yield "leak", network.primary.id
        yield from self._replacements(name)
        if (leak := network.leak) and leak.relay in self._current(name):
            known = [one for one in self._contents(name) if one in leak.contents]
            for (site, victim), place in product(permutations(known, 2), ("here", "away")):
                if site in self.sites:
                    yield "forge", site, victim, place
            for site in self.sites_of(name):
                if site.id in known and not leak.void and len(network.holders[site.name]) == 1:
                    yield "usurp", site.id
                    yield "seize", site.id

    def _contents(self, name: str) -> list[str]:
        return [site.id for site in self.sites_of(name)] + [PARTNER[name]] * self.partners

    def _replacements(self, name: str) -> Iterator[Action]:
        network = self.networks[name]
        if not network.has_recovery_key:
            yield "recovery-key", name
            return
        for relay in self._current(name):
            peers = (one for one in self.relays.values() if self._are_peers(relay, one))
            if relay is (network.exposed or network.primary) or all(relay.address in one.knows for one in peers):
                yield "replace-key", relay.id

    def _forge(self, network: Network, action: Action) -> None:
        self.forged = network_of(action[1])
        self._forgery = action
        self.seized = action[0] == "seize" and not network.has_recovery_key
        if action[0] == "forge":
            self._forged_end_is_final = action[2] in PARTNER and not network.has_recovery_key
        else:
            network.usurped.add(self.sites[action[1]].name)

    def _replace_key(self, network: Network, relay: Relay) -> None:
        """Follow the manual, which also removes another relay that has leaked, and takes a new backup."""
        if exposed := network.exposed:
            network.leak.void = True
            if exposed is not relay:
                exposed.removed, exposed.running = True, False
        if not relay.has_key:  # it cannot decrypt the history
            network.history.clear()
        self.forged, network.primary, network.replaced = None, relay, network.version + 1
        relay.backup, relay.tls_in_backup = network.replaced, relay.tls
        for one in self.relays_of(relay.network):
            one.has_key = one is relay
        for invitation in network.invitations.values():
            invitation.revoked = True

    def _change_machine(self, action: Action) -> bool:
        """Do an action that needs no primary; false for any other."""
        machine, network = self.machines.get(action[1]), self.networks[network_of(action[1])]
        match action[0]:
            case "stop" | "start":
                machine.running = action[0] == "start"
            case "backup" if isinstance(machine, Relay):
                machine.backup, machine.tls_in_backup = machine.version, machine.tls
            case "backup":
                machine.backup = network.version
            case "restore" | "wipe" if isinstance(machine, Relay):
                self._restore(network, machine)
            case "flush" | "empty" | "restore" if isinstance(machine, Site):
                machine.lost_pins = True
            case "move":
                machine.moves += 1
            case "tls":
                machine.tls = action[2]
            case "follow":
                machine.follows = True
            case "repair":
                machine.knows.add(network.primary.address)
            case "leak":
                network.leak = Leak(machine, self._contents(machine.network), only_own=not network.has_gaps)
            case "forge" | "usurp" | "seize" if network.exposed:
                self._forge(network, action)
            case kind:
                return kind in ("forge", "restart", "copy", "flush", "restore-over")
        return True

    def _change_directory(self, network: Network, kind: str, subject: str, value: str = "") -> None:
        match kind:
            case "add-site" | "reuse-name" | "join" | "enrol" | "rename":
                self.sites.setdefault(subject, Site(subject, {network.primary.address})).name = value
                network.holders.setdefault(value, set()).add(subject)
                if kind == "enrol":
                    network.invitations[PATTERN].uses += 1
            case "group" | "ungroup":
                self.sites[subject].in_group = kind == "group"
            case "suspend" | "resume":
                self.sites[subject].suspended = kind == "suspend"
            case "remove" | "remove-relay":
                self.machines[subject].removed = True
            case "invite" | "invite-fleet":
                network.invitations[value] = Invitation({one.address for one in self._current(subject)})
            case "revoke":
                network.invitations[value].revoked = True
            case "add-relay":
                self.relays[subject] = Relay(subject, {network.primary.address})
            case "promote":
                network.primary = self.relays[subject]
            case "recovery-key":
                network.has_recovery_key = True
            case "replace-key":
                self._replace_key(network, self.relays[subject])
            case "share" | "unshare":
                network.shared ^= {value}
            case "partner" | "end":
                self.partners = kind == "partner"
                for name, side in self.networks.items():
                    side.shared = set()
                    if self.partners:
                        side.primary.knows.add(self.networks[PARTNER[name]].primary.address)
                        side.shared = {GROUP for site in self.sites_of(name) if site.in_group}
            case _:
                raise ValueError(f"unknown action {kind}")

    def _are_peers(self, one: Relay, other: Relay) -> bool:
        return not (one.removed or other.removed) and (self.partners or one.network == other.network)

    def _knows_its_peers(self, relay: Relay) -> bool:
        return all(one.address in relay.knows for one in self.relays.values() if self._are_peers(relay, one))

    def _spread(self) -> None:
        relays = [relay for relay in self.relays.values() if relay.running]
        sites = [site for site in self.sites.values() if site.running and site.admitted]
        for relay in relays:
            relay.knows.add(relay.address)
        for _ in relays:
            for one, other in permutations(relays, 2):
                if self._are_peers(one, other) and (one.address in other.knows or other.address in one.knows):
                    if one.network == other.network:
                        one.knows |= other.knows
                        one.version = max(one.version, other.version)
                    elif one is self.networks[one.network].primary:
                        one.knows |= {known for known in other.knows if network_of(known[0]) == other.network}
            for site in sites:
                for relay in relays:  # a removed relay that still runs refers to the others
                    if relay.network == site.network and relay.address in site.knows:
                        site.knows |= relay.knows


def feasible(actions: Iterable[Action]) -> list[Action]:
    """The actions, without those that are impossible when their turn comes."""
    model, kept = Model(SETUP), []
    for action in actions:
        if action in model.possible():
            model.apply(action)
            kept.append(action)
    return kept
