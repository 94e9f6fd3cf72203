"""Does the model's actions to real relays and gateways, with the manual's commands."""

import json
import re
import shutil
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext, suppress
from datetime import UTC, datetime
from itertools import count
from pathlib import Path

import redis

from tests.faults.lifecycle.checker import Violation, rules
from tests.faults.lifecycle.model import (
    GROUP,
    PARTNER,
    PATTERN,
    RESTORES,
    USES,
    WITHDRAWALS,
    Action,
    Address,
    Model,
    network_of,
)
from tests.faults.lifecycle.programs import Program, Release
from tests.support.ports import HOST, server_port

COMMAND_S = 90
COPY_S = 10  # how long a copy runs beside its original
SITE, RELAY = "rmb-gateway", "rmb-relay-data"


class Failed(Exception):
    """The sequence cannot go on. The arguments are those of a `Violation`."""


def is_site(machine: str) -> bool:
    """Whether the machine runs a gateway, as a stranger's does too."""
    return machine.partition("-")[2].startswith("s")


def _now() -> str:
    return datetime.now(UTC).isoformat()


class World:
    """Each machine is a directory in `data`. `commands.log` there has every action and command."""

    def __init__(self, release: Release, data: Path) -> None:
        self.model = Model()
        self.addresses: dict[str, str] = {}
        self.all_addresses: dict[Address, str] = {}
        self.twins: dict[str, int] = {}
        self.invitations: dict[tuple[str, str], str] = {}
        self.servers: dict[str, Program] = {}
        self.violations: list[Violation] = []
        self.while_waiting: Callable[[], object] = bool
        self.stranger = ""  # the last machine that a thief has admitted
        self._release, self._data, self._numbers = release, data, count(1)
        self._membership: dict[str, list[str]] = {}
        self._leaked_at: dict[str, str] = {}
        self._forged_at = ""
        self.copied: set[str] = set()  # relays of which a copy has run, and has signed its own address
        self._thieves: dict[str, tuple[str, Program]] = {}  # by address
        (data / "logs").mkdir(parents=True)

    def note(self, text: str) -> None:
        """Add a line to `commands.log`."""
        with (self._data / "commands.log").open("a") as log:
            print(time.strftime("%H:%M:%S", time.gmtime()), re.sub(r"[\w-]{100,}", "INVITATION", text), file=log)

    def store(self, machine: str) -> Path:
        """The directory of the machine's embedded Redis."""
        return self._data / machine / (f"{SITE}/store" if is_site(machine) else RELAY)

    def primary(self, subject: str) -> str:
        """The primary relay of a network, or of a machine's network."""
        return self.model.networks[network_of(subject)].primary.id

    def run(self, machine: str, *words: object) -> Program:
        """Run a command to its end."""
        return self._finish(machine, self._spawn(machine, words), COMMAND_S)

    def must(self, machine: str, *words: object) -> Program:
        """Run a command that has to succeed."""
        if (done := self.run(machine, *words)).code:
            raise Failed(f"{words[0]}-fails", f"at {machine}: {done.text[-500:]}")
        return done

    def read(self, machine: str, *words: str) -> dict | list:
        """The JSON of a command that changes nothing. Only its last output is kept."""
        program = self._spawn(machine, [*words, "--json"], f"last-{words[0]}")
        return json.loads(self._finish(machine, program, COMMAND_S).out or "{}")

    def relay_status(self, relay: str) -> tuple[int, dict]:
        """The exit code and the JSON of `rmb-relay status --check`."""
        program = self._spawn(relay, ["status", "--check", "--interval-s", 0, "--json"], "last-status")
        self._finish(relay, program, COMMAND_S)
        return program.code, json.loads(program.out or "{}")

    def do(self, action: Action) -> str:
        """Do an action here and in the model. Returns the output in which a warning is due, if any."""
        self.note(f"# {' '.join(action)}")
        if action[0] == "replace-key":
            self._replace_key(action[1])
        self.model.apply(action)
        primary = self.primary(action[1])
        if action[0] == "remove-relay":
            return self.must(primary, "relays", "remove", self.addresses[action[1]]).text
        if action[0] in WITHDRAWALS and any(site.missing and site.id in action for site in self.model.sites.values()):
            self.repeat(action)
            return ""
        self._for_sites(action, primary)
        self._for_relays(action, primary)
        self._for_partners(action, primary)
        self._for_keys(action, primary)
        self._for_machines(action)
        return ""

    def repeat(self, change: Action) -> None:
        """Make a change again that a restore has lost.

        A withdrawal of something that the relay does not know exits with 1, but must hold: the final checks judge that.
        """
        kind, subject = change[:2]
        primary = self.primary(subject)
        self.note(f"# again: {' '.join(change)}")
        if kind == "recovery-key":
            self.must(primary, kind, f"../{subject}.key", "--existing")
        elif kind == "remove-relay":
            self.run(primary, "relays", "remove", self.addresses[subject])
        elif kind == "revoke":
            self.run(primary, "invite", "--revoke", change[2])
        else:
            with suppress(Failed) if kind in WITHDRAWALS else nullcontext():
                self._for_sites(change, primary)
                self._for_partners(change, primary)

    @contextmanager
    def empty_disk(self, relay: str) -> Iterator[None]:
        """Start a relay without its data, and then run its nightly backup. The product may refuse either."""
        self.note(f"# {relay} loses its disk")
        backup = self._data / relay / "last.backup"
        saved = backup.read_bytes()
        self._stop(relay)
        shutil.rmtree(self.store(relay))
        with suppress(Failed):
            self._start(relay)
        yield
        self.run(relay, "backup", backup.name, "--data", RELAY)
        if backup.read_bytes() != saved:
            raise Failed("backup-overwritten", f"{relay} has replaced its backup after a start on an empty disk")

    def end_forgery(self, relay: str) -> None:
        """Start the relay that `forge` has stopped. A thief at another address keeps running."""
        self._stop(self.stranger)
        if thief := self._thieves.pop(self.addresses[relay], None):
            self._finish(*thief, 0)
        if relay not in self.servers:
            self._start(relay)

    @property
    def thieves(self) -> set[str]:
        """The addresses at which a leaked backup runs."""
        return set(self._thieves)

    def close(self) -> None:
        """Stop everything."""
        for machine in sorted(self.servers, key=is_site, reverse=True):
            self._stop(machine)
        self._stop_thieves()

    def _for_sites(self, action: Action, primary: str) -> None:
        match action:
            case "invite", network, label:
                self.invitations[network, label] = self.must(primary, "invite", "--for", label, "--reusable").out
            case "revoke", _, label:
                if (done := self.run(primary, "invite", "--revoke", label)).code:
                    self.violations.append(Violation("revoke-fails", f"at {primary}: {done.text}"))
            case "add-site" | "reuse-name", site, name:
                self._join(site, self.must(primary, "invite", "--for", name, "--once").out)
            case "join", site, label:
                self._join(site, self.invitations[network_of(site), label])
            case "invite-fleet", network, names:
                self.invitations[network, names] = self.must(primary, "invite", "--names", names, "--uses", USES).out
            case "enrol", site, name:
                self._enrol(site, name)
            case "rename", site, name:
                self.must(primary, "rename", self.twins[site], name)
            case ("group" | "ungroup") as kind, site:
                self.must(primary, "group", "add" if kind == "group" else "remove", GROUP[1:], self.twins[site])
            case ("suspend" | "resume") as kind, site:
                self.must(primary, "twins", kind, self.twins[site])
            case "remove", site:
                self.must(primary, "remove", self.twins[site])
            case "follow", site:
                self._start_with(site, "follow-names = true")
            case "repair", site:
                self.must(site, "join", self.must(primary, "invite", "--address").out)
                self._start(site)

    def _for_relays(self, action: Action, primary: str) -> None:
        match action:
            case "create", relay:
                self._membership[relay] = ["--network", network_of(relay)]
                self._start(relay)
            case "add-relay", relay:
                self._membership[relay] = ["--join", self.must(primary, "invite", "--relay").out]
                self._start(relay)
            case "promote", relay:
                self.must(primary, "promote", "--force")
            case "move", relay:
                self._stop(relay)
                self.must(relay, "backup", "move.backup")
                shutil.rmtree(self.store(relay))
                self.must(relay, "restore", "move.backup", "--data", RELAY)
                del self.addresses[relay]
                self._start(relay)
            case "copy", relay:  # the product may refuse to restore or start it
                spare = f"{relay}-copy{next(self._numbers)}"
                if not self.run(spare, "restore", f"../{relay}/last.backup", "--data", RELAY).code:
                    copy = self._spawn(spare, self._flags(relay, f"{HOST}:{server_port()}"))
                    if self._comes_up(spare, copy):
                        self.copied.add(relay)
                    self._finish(spare, copy, COPY_S)

    def _for_partners(self, action: Action, primary: str) -> None:
        match action:
            case "partner", network:
                other = self.primary(PARTNER[network])
                for side in PARTNER:  # one side may not have heard of the end
                    self.run(self.primary(side), "partner", "end", PARTNER[side])
                self.must(other, "partner", "join", self.must(primary, "partner", "invite", PARTNER[network]).out)
                for side in PARTNER:
                    for what in self.model.networks[side].shared:
                        self.must(self.primary(side), "partner", "share", PARTNER[side], what)
            case ("share" | "unshare") as kind, network, what:
                self.must(primary, "partner", kind, PARTNER[network], self.twins.get(what, what))
            case "end", network:
                self.must(primary, "partner", "end", PARTNER[network])

    def _for_keys(self, action: Action, primary: str) -> None:
        match action:
            case "recovery-key", network:
                if self.model.forged:  # the thief has displaced the primary
                    self.must(primary, "promote", "--force")
                    if not self.run(primary, "recovery-key", f"../{network}.key").code:
                        return
                    self.must(primary, "promote", "--force")  # a site may bring the thief's promotion only now
                self.must(primary, "recovery-key", f"../{network}.key")
            case "leak", relay:
                self._leaked_at[network_of(relay)] = _now()
                self.must(relay, "backup", "leaked.backup")
            case "forge", site, victim, place:
                self._forge(site, victim, place)
            case ("usurp" | "seize") as kind, site:
                self._usurp(site, replaces_keys=kind == "seize")

    def _forge(self, site: str, victim: str, place: str) -> None:
        """Change a site's group, admit a stranger, and remove a site or end the partnership."""
        thief = self._steal(network_of(site), place)
        run = self.must if self.model.forged else self.run  # with void keys, any step may be rejected
        run(thief, "group", "remove" if self.model.sites[site].in_group else "add", GROUP[1:], self.twins[site])
        run(thief, *(["partner", "end", victim] if victim in PARTNER else ["remove", self.twins[victim]]))
        if invitation := run(thief, "invite", "--for", "stranger", "--once", "--group", GROUP[1:]).out:
            run(self.stranger, "join", invitation)

    def _usurp(self, site: str, replaces_keys: bool) -> None:
        """Give a site's name to a stranger, whose gateway runs. The product may refuse the thief's own keys."""
        network = network_of(site)
        thief = self._steal(network, "here")
        self.must(thief, "rename", self.twins[site], "former")
        invitation = self.must(thief, "invite", "--for", self.model.sites[site].name, "--once", "--group", GROUP[1:])
        self.must(self.stranger, "join", invitation.out)
        self._start_with(self.stranger, f"allow = {json.dumps(rules(network))}")
        if replaces_keys and not self.run(thief, "recovery-key", "own.key").code:
            (address,) = self._thieves
            self._stop_thieves()
            choices = ["--yes", "--keep", "all,earlier,unknown,relays"]
            self.run(thief, "replace-key", "--since", self._forged_at, "--recovery-key", "own.key", *choices)
            self._start_thief(thief, address)

    def _steal(self, network: str, place: str) -> str:
        """Run the leaked backup as the primary. Returns the thief's machine."""
        leak = self.model.networks[network].leak
        thief = f"{network}-thief{next(self._numbers)}"
        self.stranger = f"{network}-stranger{next(self._numbers)}"
        self._stop_thieves()
        if place == "here" or not leak.void:  # a copy does not start beside its original
            self._stop(leak.relay.id)
        self._forged_at = _now()
        self.must(thief, "restore", f"../{leak.relay.id}/leaked.backup", "--data", RELAY)
        self.must(thief, "promote", "--force")
        self._start_thief(thief, self.addresses[leak.relay.id] if place == "here" else f"{HOST}:{server_port()}")
        self.run(thief, "promote", "--force")  # the other relays may have told it of a later primary
        return thief

    def _start_thief(self, thief: str, address: str) -> None:
        membership = self._membership[self.model.networks[network_of(thief)].leak.relay.id]
        server = self._spawn(thief, ["--domain", address, "--listen", address, "--tls", "own", *membership])
        self._thieves[address] = thief, server
        self._comes_up(thief, server)

    def _stop_thieves(self) -> None:
        while self._thieves:
            self._finish(*self._thieves.popitem()[1], 0)

    def _replace_key(self, relay: str) -> None:
        """Drop what was received. Where that would drop real changes, the operator knows the forgery's time."""
        name = network_of(relay)
        network, since = self.model.networks[name], self._forged_at if self.model.forged else _now()
        exposed = network.exposed
        if exposed and exposed.id == relay and network.leak.only_own:
            since = self._leaked_at[name]
        self.must(relay, "replace-key", "--since", since, "--dry-run")
        self._stop(relay)
        choices = ["--drop", "received", "--keep", "earlier,unknown,relays"]
        if exposed and exposed.id != relay:
            self._stop(exposed.id)
            if not exposed.removed:
                choices += ["--drop", self.addresses[exposed.id]]
        self.must(relay, "replace-key", "--since", since, "--recovery-key", f"../{name}.key", "--yes", *choices)
        self._start(relay)
        self.must(relay, "backup", "last.backup")

    def _for_machines(self, action: Action) -> None:
        kind, machine = action[:2]
        place = ["--config", SITE] if is_site(machine) else ["--data", RELAY]
        if kind in ("stop", "empty", *RESTORES):
            self._stop(machine)
        if kind == "wipe":
            shutil.rmtree(self.store(machine), ignore_errors=True)
        if kind in ("empty", "restore"):
            shutil.rmtree(self.store(machine) / "appendonlydir")
            (self.store(machine) / "dump.rdb").unlink(missing_ok=True)
        match kind:
            case "backup":
                self.must(machine, "backup", "last.backup", *place)
            case "restore" | "restore-over" | "wipe":
                self.must(machine, "restore", "last.backup", *place, *["--replace"] * (kind == "restore-over"))
                self._start(machine)
            case "flush":
                self.note(f"{machine}: FLUSHALL")
                with redis.Redis(unix_socket_path=str(self.store(machine) / "valkey.sock")) as client:
                    client.flushall()
            case "start" | "restart" | "tls" | "empty":
                self._start(machine)

    def _enrol(self, site: str, name: str) -> None:
        """Ask for a name that another site has had, and then join twice. Together, that may cost only one use."""
        invitation, first = self.invitations[network_of(site), PATTERN], PATTERN.replace("*", "1")
        if name != first and not self.run(site, "join", invitation, "--name", first).code:
            raise Failed("name-given-twice", f"{site} joined as {first}")
        twin = json.loads(self.must(site, "join", invitation, "--name", name, "--json").out)["twin"]
        self._join(site, invitation, "--name", name)
        if self.twins[site] != twin:
            raise Failed("joins-twice", f"{site} became twin {twin}, and then {self.twins[site]}")

    def _join(self, site: str, *words: str) -> None:
        self.twins[site] = json.loads(self.must(site, "join", *words, "--json").out)["twin"]
        self._start_with(site, f"allow = {json.dumps(rules(network_of(site)))}")

    def _start_with(self, site: str, setting: str) -> None:
        config = self._data / site / SITE / "gateway.toml"
        settings = re.sub(r"(?m)^http = .*\n", "", config.read_text())  # another sequence could choose the same port
        config.write_text(f"{setting}\n{settings}")
        self._start(site)

    def _flags(self, relay: str, address: str) -> list[object]:
        certificate, key = self._release.certificate
        own = self.model.relays[relay].tls == "own"
        tls = ["--tls", "own"] if own else ["--tls-cert", certificate, "--tls-key", key]
        return ["--domain", address, "--listen", address, *tls, *self._membership[relay]]

    def _start(self, machine: str) -> None:
        self._stop(machine)
        if not (is_site(machine) or machine in self.addresses):
            self.addresses[machine] = f"{HOST}:{server_port()}"
            self.all_addresses[self.model.relays[machine].address] = self.addresses[machine]
        flags = ["--config", SITE] if is_site(machine) else self._flags(machine, self.addresses[machine])
        server = self.servers[machine] = self._spawn(machine, flags)
        if not self._comes_up(machine, server):
            kind = "gateway-does-not-start" if is_site(machine) else "relay-does-not-start"
            raise Failed(kind, f"{machine}: {server.text[-500:]}")

    def _comes_up(self, machine: str, server: Program) -> bool:
        deadline_s = time.monotonic() + COMMAND_S
        while not server.ended(0.3) and time.monotonic() < deadline_s:
            self.while_waiting()
            # A gateway without a relay may log only that it waits.
            has_redis = (self.store(machine) / "valkey.sock").exists()
            if has_redis and ('"event"' if is_site(machine) else '"listening"') in server.text:
                return True
        return False

    def _stop(self, machine: str) -> None:
        if server := self.servers.pop(machine, None):
            self.note(f"{machine}: SIGTERM")
            self._finish(machine, server, 0)

    def _spawn(self, machine: str, arguments, log: str = "") -> Program:
        words = ["rmb-peer" if is_site(machine) else "rmb-relay", *map(str, arguments)]
        if not log:
            log = f"{next(self._numbers):03}"
            self.note(f"{machine}: {' '.join(words)}  # log {log}")
        self.while_waiting()
        (self._data / machine).mkdir(exist_ok=True)
        return Program(self._release, words, self._data / machine, self._data / "logs" / f"{log}-{machine}")

    def _finish(self, machine: str, program: Program, wait_s: float) -> Program:
        deadline_s = time.monotonic() + wait_s
        while time.monotonic() < deadline_s and not program.ended(1):
            self.while_waiting()
        if not program.ended():
            program.stop()
        if "Traceback (most recent" in program.text:
            self.violations.append(
                Violation("traceback", f"{machine}: {program.text.partition('Traceback')[2][:1500]}")
            )
        return program
