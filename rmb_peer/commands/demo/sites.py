"""`rmb-peer dev --sites`: a named network with real site directories, set up with the commands of an operator."""

import asyncio
from collections.abc import Callable, Collection, Sequence
from contextlib import AsyncExitStack
from pathlib import Path
from typing import NoReturn

from rmb_peer.commands.demo.network import READY_S_MAX, Network
from rmb_peer.commands.demo.part import Part, PartFailed, output_of, together
from rmb_peer.commands.demo.site_directories import (
    HOST,
    RELAY_DATA,
    check_not_cloned,
    check_usable,
    config_of_site,
    is_in_use,
    move_status_page,
    pending_invitation,
    relay_address,
)
from rmb_peer.commands.joining import STORE
from rmb_peer.commands.shared.secret import write_secret
from rmb_peer.gateway.configuration.config import load_site
from rmb_peer.runtime.files.output_files import make_directory

NETWORK = "dev"

STARTS_MAX = 4
"""How many sites start at once. With more, each could take longer than `READY_S_MAX`."""

RELAY_READY_S_MAX = READY_S_MAX + 60
"""Timeout for the relay's start. One that moves first waits for a response at its former address."""

_LOG_FLAGS = ("--log-format", "json")


class SiteNetwork:
    """A relay and named sites in the working directory. Closing `stack` stops the processes that this has started."""

    def __init__(self, stack: AsyncExitStack, network: Network, names: Sequence[str], off: Collection[str]) -> None:
        self._stack = stack
        self._network = network
        self._names = names
        self._off = off
        self._starts = asyncio.Semaphore(STARTS_MAX)
        self._gateways: dict[str, Part] = {}
        self._stopped: list[str] = []

    async def start(self, report: Callable[[str], None]) -> None:
        """Start the relay, create the missing sites, and wait until the gateways are connected.

        Raises:
            PartFailed: a directory is not this network's, or a process or a command failed.
            BadRequest: a site's configuration is invalid.
        """
        if is_in_use(RELAY_DATA):
            raise PartFailed(f"the relay in ./{RELAY_DATA} is already running: stop the other `rmb-peer dev` first")
        check_not_cloned(self._names)
        for name in self._names:
            check_usable(name, None)
        self._address = relay_address(report)
        flags = ["--network", NETWORK, "--domain", self._address, "--listen", self._address]
        flags += ["--admin-listen", f"{HOST}:0"]
        self._relay = await self._add("relay", ["relay", *flags, "--data", str(RELAY_DATA)])
        listening = await self._relay.until("listening", RELAY_READY_S_MAX)
        self._relay_page = listening.fields["admin"]
        for name in self._names:
            check_usable(name, listening.fields["tls_pin"])
        await together(map(self._join, self._names))  # first, so that each gateway starts with all names
        await together(map(self._start_gateway, self._names))

    def summary(self) -> list[str]:
        """Return the lines that describe the running network. Their number does not grow with the sites."""
        first = self._names[0]
        lines = [f"Relay:  network {NETWORK} at {self._address}, with its data in ./{RELAY_DATA}"]
        lines.append(f"Sites:  {', '.join(f'./{name} ({self._state(name)})' for name in self._names)}")
        pages = {name: load_site(config_of_site(name)).http for name in self._names} | {"the relay": self._relay_page}
        lines.append(f"Pages:  {', '.join(f'{name} http://{address}' for name, address in pages.items() if address)}")
        lines.append(f"Use a site in its directory, or with --config. In another terminal, in {Path.cwd()}:")
        lines.append(f"  rmb-peer serve upper --config {first} -- tr a-z A-Z")
        lines.append(f"  rmb-peer call {first} upper hello --config {self._names[-1]}")
        lines.append(f"  rmb-peer status --token --config {first}    # its page's password, with any user name")
        lines.append(f"  rmb-relay status --token --data {RELAY_DATA}    # that of the relay's page")
        if self._stopped:
            lines.append(f"To start a site that is off: rmb-peer --config {min(self._stopped)}")
        return [*lines, "Ready. Ctrl-C stops the network; the directories stay."]

    async def watch(self, report: Callable[[str], None]) -> NoReturn:
        """Report each gateway that ends, and raise `PartFailed` when the relay does."""

        async def watch_gateway(name: str, gateway: Part) -> None:
            death = await gateway.death()
            reason = f"{name} has stopped." if gateway.exit_code == 0 else death
            report(f"{reason}\nTo start it again: rmb-peer --config {name}")

        async with asyncio.TaskGroup() as group:
            watchers = [group.create_task(watch_gateway(*item)) for item in self._gateways.items()]
            death = await self._relay.death()
            for watcher in watchers:
                watcher.cancel()
        raise death

    def _state(self, name: str) -> str:
        if name in self._gateways:
            return f"pid {self._gateways[name].pid}"
        return "off" if name in self._stopped else "was already running"

    async def _join(self, name: str) -> None:
        """Create a site, or tell an existing one the relay's new address."""
        file = config_of_site(name)
        pending = pending_invitation(name)
        async with self._starts:
            if not (file.exists() or pending.exists()):
                write_secret(pending, await _invite_site(name))
            if pending.exists():
                make_directory(Path(name))  # so that `join` hides only the site's files, and no later programs
                invitation = pending.read_text()
            elif f"wss://{self._address}" not in load_site(file).relay:
                invitation = await _invite("--address")
            else:
                return
            await output_of(["rmb_peer", "join", "-", "--folder", name], Path(), READY_S_MAX, invitation)
            pending.unlink(missing_ok=True)

    async def _start_gateway(self, name: str) -> None:
        if is_in_use(Path(name, STORE)):
            return
        move_status_page(config_of_site(name))
        if name in self._off:
            self._stopped.append(name)
            return
        async with self._starts:
            self._gateways[name] = await self._add(name, ["rmb_peer", "--config", name])
            await self._gateways[name].until("now connected", READY_S_MAX)

    async def _add(self, name: str, arguments: list[str]) -> Part:
        return await self._network.add(self._stack, name, [*arguments, *_LOG_FLAGS], Path())


async def _invite_site(name: str) -> str:
    try:
        return (await _invite("--for", name, "--once", "--expires", "never")).strip()
    except PartFailed as error:  # as after the site's directory was deleted
        advice = f"To start from scratch, delete ./{RELAY_DATA}, and each site's directory except your own files"
        raise PartFailed(f"{error}{advice}") from None


async def _invite(*flags: str) -> str:
    return await output_of(["relay", "invite", *flags, "--data", str(RELAY_DATA)], Path(), READY_S_MAX)
