"""The example's company on separate machines: each shop has a network namespace and an emulated line."""

import json
import os
import signal
import urllib.error
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from http.client import HTTPException
from pathlib import Path

import psycopg

from examples.shops.run import SHOPS, Company
from tests.benchmarks.wan.link import DEVICES, bring_up, emulator, ip, new_namespace
from tests.benchmarks.wan.profiles import PROFILES, Profile
from tests.support.status_token import TOKEN_FLAG
from tests.support.waiting import PATIENCE_S

MOBILE, SMALL_DISK, CLOSING = SHOPS
PORT = 8000
CENTRE = "10.77.0.1"
"""The address of the relays. The emulator swaps the third bytes of addresses, so all have a 0 there."""

RELAYS = {"relay": 9001, "relay2": 9002}
"""The machine and admin port of each relay."""


def in_parallel(action, items):
    with ThreadPoolExecutor(len(items)) as threads:
        return list(threads.map(action, items))


class World(Company):
    """Create it only in the namespaces that `__main__.py` provides, whose end removes all processes and mounts."""

    def __init__(self, folder, stack):
        super().__init__(folder, PORT)
        self.env = {name: value for name, value in self.env.items() if not name.lower().endswith("_proxy")}
        self.is_upgraded = False
        self.ended = set()
        self.profiles = dict.fromkeys(SHOPS, PROFILES["continent"]) | {MOBILE: PROFILES["mobile"]}
        self._commands, self._namespaces, self._links = {}, {}, {}
        self._hosts = dict.fromkeys(SHOPS, 1)
        self._http = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        self._centre = stack.enter_context(new_namespace())
        ip(f"addr add {CENTRE}/32 dev lo")
        for shop in SHOPS:
            self._lay_line(shop, stack)
        self.disk = folder / SMALL_DISK / "rmb-gateway"
        self.disk.mkdir()
        self.run(SMALL_DISK, "mount -t tmpfs -o size=64m,mode=700 none rmb-gateway")

    def _lay_line(self, shop, stack):
        self._namespaces[shop] = stack.enter_context(new_namespace())
        self._links[shop] = stack.enter_context(emulator())
        ip(f"link set {DEVICES[0]} netns {self._centre.path} name {shop}")
        self._centre.enter()
        bring_up(shop, f"{self.address(shop)}/24")
        self.change_address(shop)
        self.connect(shop)

    def address(self, shop):
        return f"10.{SHOPS.index(shop) + 1}.0.{self._hosts[shop]}"

    def change_address(self, shop):
        self._hosts[shop] = self._hosts[shop] % 250 + 2
        with self.at(shop):
            ip(f"addr flush dev {DEVICES[1]}")
            bring_up(DEVICES[1], f"{self.address(shop)}/24")
            ip(f"route replace default dev {DEVICES[1]}")

    def connect(self, shop):
        self._links[shop].shape(self.profiles[shop])

    def disconnect(self, shop):
        self._links[shop].shape(Profile("dead", 0, 1, 100))

    @contextmanager
    def at(self, machine):
        """Give the calling thread the machine's network."""
        self._namespaces.get(machine, self._centre).enter()
        try:
            yield
        finally:
            self._centre.enter()

    def spawn(self, machine, command, env=None, **options):
        if machine == "relay" and not self.is_upgraded:
            env = {"PYTHONPATH": str(self.folder / "release")}
        with self.at(machine):  # Linux shares processors by session: without its own, a command starves
            return super().spawn(machine, command, env, **options | {"start_new_session": True})

    def start(self, machine, name, command, ready="", **options):
        self._commands[machine, name] = options | {"command": command, "ready": ready}
        super().start(machine, name, command, ready, **options)

    def note_ended(self):
        """Remember the programs that have ended by themselves, before a restart hides that."""
        for (machine, name), process in self.running.copy().items():
            if process.poll() is not None and self.running.get((machine, name)) is process:
                self.ended.add(f"{name} at {machine} has ended with code {process.returncode}")

    def stop(self, machine, name):
        self.note_ended()
        super().stop(machine, name)

    def start_again(self, machine, name):
        self.start(machine, name, **self._commands[machine, name])

    def start_relay(self):
        """Start the primary from the last release, and a second relay from this tree."""
        (self.folder / "relay2").mkdir()
        for machine, port in RELAYS.items():
            role = "--network acme" if machine == "relay" else "--join " + self.run("relay", "rmb-relay invite --relay")
            address = f"{CENTRE}:{port + 100}"
            flags = f"--domain {address} --listen {address} --admin-listen 127.0.0.1:{port} {TOKEN_FLAG}"
            self.start(machine, "relay", f"rmb-relay {role} {flags}", "listening")

    def _programs(self, site):
        machines = (site, "database") if site == "office" else (site,)
        return [program for program in self._commands if program[0] in machines]

    def boot(self, site):
        """Start all programs of a site at once."""
        if site in SHOPS:
            self.connect(site)
        in_parallel(lambda program: self.start_again(*program), self._programs(site))

    def shut_down(self, shop):
        for program in reversed(self._programs(shop)):
            self.stop(*program)
        self.disconnect(shop)

    def cut_power(self, site):
        self.note_ended()
        if site in SHOPS:
            self.disconnect(site)  # so that no connection is closed in an orderly way
        processes = [self.running.pop(program) for program in self._programs(site)]
        for pid in [pid for process in processes for pid in _freeze(process.pid)]:
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        for process in processes:
            process.wait()

    def http(self, site, path, body=None, *, port=None, content_type="application/json"):
        """GET from a server at a site, or PUT a body, and return the JSON response. Any failure is an `OSError`."""
        url = f"http://127.0.0.1:{port or self.web_port(site)}{path}"
        options = {} if body is None else {"data": body, "method": "PUT", "headers": {"Content-Type": content_type}}
        try:
            with self.at(site), self._http.open(urllib.request.Request(url, **options), timeout=PATIENCE_S) as response:
                return json.load(response)
        except urllib.error.HTTPError as error:
            with error:
                raise OSError(f"{error.code} {error.read(400).decode(errors='replace').strip()}") from None
        except (HTTPException, ValueError) as error:
            raise OSError(repr(error)) from None

    def sql(self, query):
        with psycopg.connect(host=self.env["PGHOST"], port=5432, user="postgres", dbname="postgres") as database:
            cursor = database.execute(query)
            return cursor.fetchall() if cursor.description else None


def children_of(pid):
    children = set()
    for stat in Path("/proc").glob("[0-9]*/stat"):
        with suppress(OSError):
            if int(stat.read_text().rpartition(")")[2].split()[1]) == pid:
                children.add(int(stat.parent.name))
    return children


def _freeze(pid):
    """Stop a process and its descendants, so that none reacts to another's death, and yield their ids."""
    with suppress(ProcessLookupError):
        os.kill(pid, signal.SIGSTOP)
        for child in children_of(pid):
            yield from _freeze(child)
        yield pid
