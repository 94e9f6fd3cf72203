"""Says from the model who must reach whom, and compares observations with it. Pure, and independent of the product."""

import re
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, field
from itertools import zip_longest
from typing import NamedTuple

from tests.faults.lifecycle.model import GROUP, JOINS, PARTNER, Address, Model, Relay, Site, network_of

COMMANDS = ("open", "staff", "chief")
RECORDS = {
    **dict.fromkeys(JOINS, ("site", "admitted")),
    "rename": ("site", "renamed"),
    "group": ("membership", "added"),
    "ungroup": ("membership", "removed"),
    "suspend": ("suspension", "suspended"),
    "resume": ("suspension", "resumed"),
    "remove": ("removal", "removed"),
    "recovery-key": ("keys", "created"),
    "replace-key": ("keys", "replaced"),
}
"""The actions that are looked up in the history, with the kind and the first word of their line."""


class Violation(NamedTuple):
    """A broken promise. Shrinking keeps the kind."""

    kind: str
    text: str


class Probe(NamedTuple):
    """A message to try: the only machine that may get it, if any, and whether it has to."""

    sender: str
    destination: str
    command: str
    durable: bool
    receiver: str | None
    required: bool

    def __str__(self) -> str:
        return f"{'durable' if self.durable else 'call'} `{self.command}` from {self.sender} to {self.destination}"


@dataclass
class Attempt:
    """What became of one message."""

    probe: Probe
    arrived: list[str] = field(default_factory=list)
    answered: bool = False
    error: str = ""
    outcomes: int = 0  # responses and errors
    reasons: set[str] = field(default_factory=set)  # why it may fail
    sent: str = ""

    def __str__(self) -> str:
        result = f"arrived at {self.arrived}, {self.outcomes} outcomes, known reasons {sorted(self.reasons)}"
        return f"{self.probe} at {self.sent}: {result}; {self.error or 'no error'}"

    @property
    def succeeded(self) -> bool:
        return self.probe.receiver in self.arrived and (self.answered or self.probe.durable)


def rules(network: str) -> list[str]:
    """The `allow` rules of every site."""
    public = [f"{who}:{command}" for who in ("*", f"*@{PARTNER[network]}") for command in ("open", "late")]
    return [*public, f"{GROUP}:staff", "hq:chief"]


def full_name(sender: Site, network: str, name: str) -> str:
    """How the sender writes the name of a site in that network."""
    return name if sender.network == network else f"{name}@{network}"


def probes(model: Model, accepted: bool) -> Iterator[Probe]:
    """From each running site to each name ever used. `accepted`: the sites have accepted new holders of names."""
    for sender in model.sites.values():
        for network in model.networks if sender.running else ():
            for name in model.networks[network].holders:
                yield from _probes_to(model, sender, network, name, accepted)


def _probes_to(model: Model, sender: Site, network: str, name: str, accepted: bool) -> Iterator[Probe]:
    holders, holder = model.networks[network].holders, model.holder(network, name)
    if holder is None and len(holders[name]) > 1:
        return  # it stands for whichever former holder the sender has pinned
    target = holder or model.sites[min(holders[name])]
    if target is sender:
        return
    own, chief = sender.network == network, model.holder(network, "hq")
    allowed = {
        "open": True,
        "staff": own and sender.in_group,
        "chief": sender is chief if chief else sender.id in holders["hq"],
    }

    def is_certain(name: str, at: Site) -> bool:
        return model.holder(network, name) is not None and (accepted or not model.may_need_accept(at, network, name))

    for command, durable in [("open", True), *((command, False) for command in COMMANDS)]:
        may = allowed[command] and model.may_talk(sender, target)
        must = may and is_certain(name, sender) and (command != "chief" or is_certain("hq", target))
        yield Probe(sender.id, full_name(sender, network, name), command, durable, target.id if may else None, must)


def misdelivered(attempts: list[Attempt]) -> Iterator[Violation]:
    """Messages that arrived where they must not, or twice."""
    for attempt in attempts:
        probe = attempt.probe
        for machine in sorted(set(attempt.arrived) - {probe.receiver}):
            yield Violation("wrong-site" if probe.receiver else "denied-arrives", f"{probe} arrived at {machine}")
        if attempt.arrived.count(probe.receiver) > 1:
            yield Violation("duplicate", f"{probe} arrived more than once")


def undelivered(attempts: list[Attempt]) -> Iterator[Violation]:
    """Required probes of which no attempt succeeded."""
    passed = {attempt.probe for attempt in attempts if attempt.succeeded}
    errors = {attempt.probe: attempt.error for attempt in attempts if attempt.error}
    for probe in dict.fromkeys(attempt.probe for attempt in attempts):
        if probe.required and probe not in passed:
            kind = "partner-unreachable" if "@" in probe.destination else "site-unreachable"
            yield Violation(kind, f"{probe}: {errors.get(probe, 'no outcome')}")


def directory(model: Model, relay: str, sites: list[dict], twins: Mapping[str, int]) -> Iterator[Violation]:
    """Compare the output of `rmb-relay sites`."""
    shown = {
        one["twin"]: (one["name"], bool(one["groups"]), one["state"]) for one in sites if one["state"] != "removed"
    }
    for site in model.sites.values():
        expected = None if site.removed else (site.name, site.in_group, "suspended" if site.suspended else "member")
        is_known = site.network == network_of(relay) and (site.removed or not site.missing)
        if is_known and (found := shown.get(twins[site.id])) != expected:
            yield Violation("wrong-sites-listed", f"{relay} lists {site.id} as {found}, not as {expected}")
    for twin in shown.keys() - twins.values():
        yield Violation("stranger-listed", f"{relay} lists twin {twin} as {shown[twin]}")


def history(
    model: Model, relay: str, lines: list[dict], twins: Mapping[str, int], addresses: Mapping[Address, str], user: str
) -> Iterator[Violation]:
    """`rmb-relay history` has each real change of a site or key once, in order, with its author, and no forged one."""
    shown = [((one["kind"], one["change"].split()[0]), one["twin"], one["relay"], one["user"]) for one in lines]
    expected = [
        (RECORDS[kind], twins.get(subject), addresses[author], None if kind in JOINS else user)
        for (kind, subject, *_), author in model.networks[network_of(relay)].history
        if kind in RECORDS
    ]
    if model.networks[network_of(relay)].has_gaps:  # lost changes may return, with or without their records
        rest = iter(shown)
        yield from (Violation("wrong-history", f"{relay} lacks {due}") for due in expected if due not in rest)
        return
    for found, due in zip_longest((one for one in shown if one[0] in RECORDS.values()), expected):
        if found != due:
            yield Violation("wrong-history", f"{relay} has {found} in place of {due}")
            break
    for line in (one for one in lines if not one["recorded"]):
        yield Violation("no-record", f"{relay} has no record of: {line['change']}")


def void_relay(site: Site, status: dict, thieves: Collection[str]) -> Iterator[Violation]:
    """A site that has heard of a replacement does not connect to a relay with the former keys."""
    for link in (status.get("live") or {}).get("relays", []):
        if link["connected"] and link["url"].removeprefix("wss://") in thieves:
            yield Violation("void-relay-used", f"{site.id} is connected to the old backup at {link['url']}")


def relay_list(model: Model, relay: str, relays: list[dict], addresses: Mapping[str, str]) -> Iterator[Violation]:
    """Compare the output of `rmb-relay relays`."""
    primary = model.networks[network_of(relay)].primary
    shown = sorted((one["name"], one["role"]) for one in relays if one["role"] in ("primary", "relay"))
    members = model.relays_of(primary.network)
    expected = sorted((addresses[one.id], "primary" if one is primary else "relay") for one in members)
    if shown != expected:
        yield Violation("wrong-relays-listed", f"{relay} lists {shown}, not {expected}")


def gateway(model: Model, site: Site, status: dict, addresses: Mapping[str, str]) -> Iterator[Violation]:
    """Compare the output of `rmb-peer status`: a site uses two relays if it can, and says when it is cut off."""
    links = (status.get("live") or {}).get("relays", [])
    usable = {f"wss://{addresses[one.id]}" for one in model.known_relays(site, site.network) if site.admitted}
    used = {link["url"] for link in links if link["connected"]} & usable
    if len(used) < min(2, len(usable)):
        state = {link["url"]: link["connected"] or link["last_error"] for link in links}
        yield Violation("relay-unused" if used else "site-stranded", f"{site.id} can use {sorted(usable)}: {state}")
    if not used and status.get("healthy"):
        yield Violation("healthy-but-cut-off", f"`status` at {site.id} is healthy")


def cut_off_site(site: Site, status: dict) -> Iterator[Violation]:
    """A site without a relay is unhealthy for that reason, and not only because work waits."""
    causes = {problem["what"] for problem in status.get("problems", ())}
    if status.get("healthy") or causes.isdisjoint({"gateway", "gateway's relay", "membership"}):
        yield Violation("healthy-but-cut-off", f"`status` at {site.id} has only {sorted(causes)}")


def healthy_site(model: Model, site: Site, status: dict, is_waiting: bool) -> Iterator[Violation]:
    """At the end, a site reports only what the model explains. `is_waiting`: the model lets its messages wait."""
    partners = model.sites_of(PARTNER[site.network])
    explained = {
        "Redis was flushed or rolled back": site.lost_pins,
        "Durable messages for": is_waiting,
        "Failed durable messages": True,  # the ledger checks each failure
        r"\S+@\w+ called (staff|chief), which no rule allows": True,  # the denied probes
        r"The settings name \*@": not any(model.may_talk(site, other) for other in partners),
        f"The network's group {GROUP} has no members": not any(
            other.in_group for other in model.sites_of(site.network)
        ),
    }
    if "problems" not in status:
        yield Violation("site-unhealthy", f"{site.id} has no status")
    for problem in status.get("problems", ()):
        if not any(holds and re.match(pattern, problem["text"]) for pattern, holds in explained.items()):
            yield Violation("site-unhealthy", f"{site.id}: {problem['text']}; {problem.get('advice')}")


def names_to_accept(model: Model, site: Site, status: dict) -> Iterator[str]:
    """The names for which `status` advises `twin accept`, if the model knows why."""
    for destination in sorted(set(re.findall(r"twin accept ([\w@-]+)", str(status.get("problems"))))):
        name, _, network = destination.partition("@")
        if model.may_need_accept(site, network or site.network, name):
            yield destination


def lost_contacts(model: Model, relay: Relay) -> list[str]:
    """What a running relay must report: a stopped relay of its network, or a partner without a running relay."""
    network = model.networks[relay.network]
    if relay.removed or not relay.running or relay.version != network.version:
        return []
    lost = []
    if not all(other.running for other in model.relays_of(relay.network)):
        lost.append("No contact with the (primary )?relay")
    if model.partners and not any(other.running for other in model.relays_of(PARTNER[relay.network])):
        lost.append("No contact with the partner")
    return lost


def relay_health(model: Model, relay: Relay, code: int, status: dict) -> Iterator[Violation]:
    """Compare the result of `rmb-relay status --check`."""
    problems = status.get("network", {}).get("problems", [])
    text = f"`status --check` at {relay.id} exits with {code}: {problems}"
    if lost := lost_contacts(model, relay):
        if not (code and all(re.search(pattern, str(problems)) for pattern in lost)):
            yield Violation("relay-healthy-but-cut-off", text)
    elif code:
        yield Violation("relay-unhealthy", text)


def partner_links(attempts: list[Attempt], links: Mapping[str, list[str]]) -> Iterator[Violation]:
    """If no allowed call crosses in either direction, `rmb-relay partner list` must not show the link as up."""
    calls = [one for one in attempts if one.probe.required and not one.probe.durable and "@" in one.probe.destination]
    if calls and not any(one.succeeded for one in calls):
        for relay in (relay for relay, states in links.items() if "up" in states):
            yield Violation("link-up-but-cut-off", f"no call crosses, but {relay} shows its partner as up")


def warning(stranded: list[Site], output: str) -> Iterator[Violation]:
    """`relays remove` must name the sites that knew only that relay."""
    for site in stranded:
        if not re.search(rf"\b{site.name}\b", output):
            yield Violation("no-warning", f"`relays remove` does not name {site.name}: {output}")


def advice(site: Site, output: str) -> Iterator[Violation]:
    """`doctor` at a stranded site must name the command that repairs it."""
    if "rmb-peer join" not in output:
        yield Violation("no-advice", f"`doctor` at the stranded {site.id} does not name `rmb-peer join`")
