"""Runs a relay, a head office and three shops on this machine, until Ctrl-C. Their data is temporary."""

import argparse
import os
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
from contextlib import closing, suppress
from importlib.util import find_spec
from pathlib import Path

HERE = Path(__file__).resolve().parent
SHOPS = ("lisbon", "porto", "faro")
SITES = ("office", *SHOPS)
POSTGRES = [str(path) for path in sorted(Path("/usr/lib/postgresql").glob("*/bin"))]  # Debian keeps it off the PATH
PATH = os.pathsep.join([str(Path(sys.executable).parent), *POSTGRES, os.environ["PATH"]])
DATABASE_USER = {"user": "nobody"} if os.geteuid() == 0 else {}  # PostgreSQL does not run as root
PORTS = 14
WAIT_S = 180


class Company:
    """The programs of all machines. Each machine has a directory in `folder`, with a log for each program."""

    def __init__(self, folder, port):
        self.folder = folder
        self.port = port
        self.running = {}
        self.env = {name: value for name, value in os.environ.items() if not name.startswith(("RMB_", "PG"))}
        self.env |= {"PATH": PATH, "PGHOST": str(folder / "database"), "PGUSER": "postgres"}
        self.env |= {"DJANGO_SETTINGS_MODULE": "settings"}

    def install(self):
        """Copy the applications to their machines, and install Express and our package for the shops."""
        self.folder.chmod(0o711)
        (self.folder / "relay").mkdir()
        for site in SITES:
            shutil.copytree(HERE / ("shop" if site in SHOPS else "office"), self.folder / site)
            (self.folder / site).chmod(0o700)
        library = HERE.parents[1] / "clients/node"
        shutil.copytree(library, self.folder / "library", ignore=shutil.ignore_patterns("node_modules"))
        shutil.copy(HERE / "shop/package.json", self.folder)
        self.run("library", "npm ci --include=dev --no-audit --prefer-offline")
        package = self.run(".", "npm pack ./library").split()[-1]
        self.run(".", f"npm install --no-audit --prefer-offline ./{package}")

    def start_relay(self):
        address = f"127.0.0.1:{self.port + 5}"
        line = f"rmb-relay --network acme --domain {address} --listen {address}"
        self.start("relay", "relay", line, "listening")

    def join(self, site):
        group = "--group shops" if site in SHOPS else ""
        invitation = self.run("relay", f"rmb-relay invite --for {site} {group}")
        self.run(site, f"rmb-peer join {invitation}")
        settings = (self.folder / site / "site.toml").read_text()
        with (self.folder / site / "rmb-gateway/gateway.toml").open("a") as file:
            file.write(settings.format(web_port=self.web_port(site), proxy_port=self.port + 4))

    def start_site(self, site, status_host="127.0.0.1"):
        port = self.web_port(site)
        self.start(site, "gateway", f"rmb-peer --http {status_host}:{port + 6}", "now connected")
        self.start(site, "tunnels", "rmb-peer tunnels")
        env = {"RMB_REDIS": self.run(site, f"rmb-peer app add web --listen {port + 10}")}
        if site in SHOPS:
            self.start(site, "web", "node shop.mjs", "Listening at", env=env | {"SHOP": site, "PORT": str(port)})
        else:
            self.start_database()
            self.run(site, "python -m django migrate --run-syncdb", env=env)
            self.start(site, "web", f"gunicorn --bind 127.0.0.1:{port}", "Listening at", env=env)

    def start_database(self):
        (self.folder / "database").mkdir(0o700)
        if DATABASE_USER:
            shutil.chown(self.folder / "database", **DATABASE_USER)
        self.run("database", "initdb --no-sync -A trust -U postgres -E UTF8 --no-locale data", **DATABASE_USER)
        command = "postgres -D data -k .. -c listen_addresses="
        self.start("database", "postgres", command, "ready to accept", **DATABASE_USER)

    def web_port(self, site):
        return self.port + SITES.index(site)

    def spawn(self, machine, command, env=None, **options):
        options |= {"cwd": self.folder / machine, "env": self.env | (env or {}), "stdin": subprocess.DEVNULL}
        return subprocess.Popen(command.split(), text=True, **options)

    def run(self, machine, command, **options):
        """Run a command to its end, and return its output."""
        process = self.spawn(machine, command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, **options)
        output, errors = process.communicate()
        if process.returncode:
            raise ChildProcessError(f"`{command}` failed at {machine}:\n{output}{errors}")
        return output.strip()

    def start(self, machine, name, command, ready="", **options):
        """Start a server, and wait until it logs `ready`."""
        log = self.folder / machine / f"{name}.log"
        with log.open("ab") as file:
            offset = file.tell()
            process = self.spawn(machine, command, stdout=file, stderr=file, start_new_session=True, **options)
        self.running[machine, name] = process
        deadline = time.monotonic() + WAIT_S
        while ready not in (text := log.read_bytes()[offset:].decode(errors="replace")):
            if process.poll() is not None or time.monotonic() > deadline:
                raise ChildProcessError(f"{name} did not start at {machine}:\n{text}")
            time.sleep(0.1)

    def stop(self, machine, name):
        process = self.running.pop((machine, name))
        process.send_signal(signal.SIGINT if name == "postgres" else signal.SIGTERM)
        process.wait(WAIT_S)

    def close(self):
        for machine, name in reversed(list(self.running)):
            self.stop(machine, name)


def missing_software():
    missing = [name for name in ("node", "npm", "initdb") if not shutil.which(name, path=PATH)]
    return missing + [name for name in ("rmb_peer", "django", "gunicorn", "psycopg") if not find_spec(name)]


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--port", type=int, default=8000, help=f"the first of {PORTS} ports (default: 8000)")
    port = parser.parse_args().port
    if missing := missing_software():
        sys.exit(f"cannot find {', '.join(missing)}: see {HERE / 'README.md'}")
    for number in range(port, port + PORTS):
        try:
            socket.create_server(("127.0.0.1", number)).close()
        except (OSError, OverflowError) as error:
            sys.exit(f"cannot use port {number}, so choose another --port: {error}")
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.default_int_handler)
    with tempfile.TemporaryDirectory(prefix="shops-") as folder, closing(Company(Path(folder), port)) as company:
        print(f"Installing in {folder}, which also gets the logs.", flush=True)
        company.install()
        company.start_relay()
        for site in SITES:
            company.join(site)
        for site in SITES:
            company.start_site(site)
            web = company.web_port(site)
            print(f"{site:8}http://localhost:{web}   gateway's status: http://localhost:{web + 6}", flush=True)
        print(f"tunnel  http://localhost:{port + 4}/lisbon/till/prices\nReady. Stop with Ctrl-C.", flush=True)
        signal.pause()


if __name__ == "__main__":
    try:
        with suppress(KeyboardInterrupt):
            main()
    except ChildProcessError as error:
        sys.exit(str(error))
