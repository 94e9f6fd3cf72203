"""The demo of two partner networks. It is set up with the commands that their operators would run.

globex: Redis ── gateway purchasing ── relay ──┐
acme:   Redis ── gateway warehouse ─── relay ──┘
          └── echo service
"""

import asyncio
import json
import shlex
import time
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any, NamedTuple

from rmb_peer.commands.demo.examples import PYTHON_COMMAND
from rmb_peer.commands.demo.network import (
    COMMAND,
    LOG_FLAGS,
    READY_S_MAX,
    Network,
    PartInfo,
    add_echo,
    start_store,
    token_flags,
    until_serving,
)
from rmb_peer.commands.demo.part import PartFailed, output_of, together


class _Side(NamedTuple):
    letter: str
    network: str
    site: str

    @property
    def full_name(self) -> str:
        return f"{self.site}@{self.network}"

    @property
    def relay(self) -> str:
        return f"relay-{self.letter}"


_A, _B = _SIDES = _Side("a", "globex", "purchasing"), _Side("b", "acme", "warehouse")

RELAYS = tuple(side.relay for side in _SIDES)
"""The relays that a request passes, in order."""

DESTINATION = _B.full_name

_KINDS = ("valkey", "relay", "gateway")
_POLL_S = 0.1
_RULE = f"{_A.full_name}:{COMMAND}"


async def start_partners(stack: AsyncExitStack, network: Network, folder: Path, *, pages: bool) -> None:
    """Start both networks, make them partners, and share one site of each. See `start_network` for the arguments.

    Raises:
        PartFailed: a process died or did not become ready, or a command failed.
        EmbeddedServerFailed: a Redis server did not start.
    """
    for side in _SIDES:
        server = await start_store(stack, folder / f"valkey-{side.letter}")
        name = f"valkey-{side.letter}"
        network.redis_urls.append(server.url)
        network.parts.append(PartInfo(name, server.pid or 0, server.url, None, f"Redis of {side.full_name}"))
    sites: dict[_Side, dict[str, Any]] = {}

    async def found(side: _Side) -> None:
        sites[side] = await _found(stack, network, folder, side)

    await together(map(found, _SIDES))
    invitation = await _operate(folder, _B, "partner", "invite", _A.network)
    await _operate(folder, _A, "partner", "join", "-", text=invitation)
    await together((_share(folder, _A, _B), _share(folder, _B, _A)))
    service = await add_echo(stack, network, folder)
    await together(_start_gateway(stack, network, folder, side, sites[side], pages) for side in _SIDES)
    network.parts.sort(key=lambda part: (_KINDS.index(part.name.partition("-")[0]), part.name))
    network.pages = dict(sorted(network.pages.items()))
    network.twins = [sites[side]["twin"] for side in _SIDES]
    await until_serving(network, service)


def operator_examples(folder: Path) -> dict[str, str]:
    """Return shell commands of the operator of the serving network, keyed by what each one does."""
    actions = {
        "show the partnership": "list",
        f"stop sharing {_B.site}: calls fail": f"unshare {_A.network} {_B.site}",
        "share it again": f"share {_A.network} {_B.site}",
        "end the partnership": f"end {_A.network}",
    }
    data = shlex.quote(str(folder / _B.relay))
    return {what: f"{PYTHON_COMMAND} -m relay partner {words} --data {data}" for what, words in actions.items()}


async def _found(stack: AsyncExitStack, network: Network, folder: Path, side: _Side) -> dict[str, Any]:
    """Start a network's relay, let its site join, and return the JSON of `rmb-peer join`."""
    flags = ["--network", side.network, "--listen", "127.0.0.1:0", "--data", str(folder / side.relay), *LOG_FLAGS]
    admin = ["--admin-listen", "127.0.0.1:0", *token_flags(network, folder)]
    relay = await network.add(stack, side.relay, ["relay", *flags, *admin], folder)
    network.pages[side.relay] = f"http://{(await relay.until('listening', READY_S_MAX)).fields['admin']}"
    invitation = await _operate(folder, side, "invite", "--for", side.site)
    redis_url = network.redis_urls[_SIDES.index(side)]
    join = ["rmb_peer", "join", "-", "--folder", str(folder / side.site), "--redis", redis_url, "--json"]
    site: dict[str, Any] = json.loads(await output_of(join, folder, READY_S_MAX, invitation))
    network.parts.append(PartInfo(side.relay, relay.pid, site["relay"], None, f"relay of the network {side.network}"))
    return site


async def _share(folder: Path, own: _Side, other: _Side) -> None:
    """Share a network's site, and wait until the other network has imported it."""
    await _operate(folder, own, "partner", "share", other.network, own.site)
    deadline_s = time.monotonic() + READY_S_MAX
    while not (listed := json.loads(await _operate(folder, other, "partner", "list", "--json"))[0])["imported"]:
        if time.monotonic() > deadline_s:
            reason = listed["last_error"] or f"the link is {listed['link']}"
            raise PartFailed(f"{other.relay} did not import {own.full_name} within {READY_S_MAX:g} s: {reason}")
        await asyncio.sleep(_POLL_S)


async def _start_gateway(
    stack: AsyncExitStack, network: Network, folder: Path, side: _Side, site: dict[str, Any], pages: bool
) -> None:
    name = f"gateway-{side.letter}"
    flags = [
        "--config",
        site["config"],
        "--http",
        "0",
        *token_flags(network, folder),
        *LOG_FLAGS,
        *(["--allow", _RULE, "--own-sites", "allow"] if side is _B else []),
    ]
    gateway = await network.add(stack, name, ["rmb_peer", *flags], folder)
    await gateway.until("now connected", READY_S_MAX)
    if pages:
        network.pages[name] = f"http://{(await gateway.until('http listening', READY_S_MAX)).fields['address']}"
    purpose = side.full_name + (f", which allows {_RULE}" if side is _B else "")
    network.parts.append(PartInfo(name, gateway.pid, site["relay"], site["twin"], f"gateway of {purpose}"))


async def _operate(folder: Path, side: _Side, *words: str, text: str = "") -> str:
    return await output_of(["relay", *words, "--data", str(folder / side.relay)], folder, READY_S_MAX, text)
