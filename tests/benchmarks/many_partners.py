"""The memory of one relay with many partners, and with none: `python -m tests.benchmarks.many_partners`.

The partners are scripted, in this process. Each has a port with pinned TLS, shares ten sites and gets ten, serves and
follows an extract, and holds a link to the relay. The exit code is 1 if the median growth exceeds 50 MiB.
"""

import argparse
import asyncio
import json
import os
import sys
import tempfile
import time
from contextlib import AsyncExitStack, aclosing
from pathlib import Path
from statistics import median

from aiohttp import web
from websockets.asyncio.client import connect

from relay.commands.network import open_network
from relay.entrance.certificates import Certificates, pin_of_file
from relay.federation.identity import RelayIdentity
from relay.federation.link_signature import NONCE_BYTES, sign_link
from relay.federation.signature import as_partner
from relay.network.partners.changes import PartnerChanges
from relay.network.partners.client import PartnerClient
from relay.network.partners.extract import PARTNERS_PATH, WAIT_S
from relay.network.partners.handshake import propose
from relay.network.partners.invitations import partnership_of
from rmb_peer.protocol.directory.entry import Version
from rmb_peer.protocol.directory.facts import NEW_ID_MIN, Membership, Relay, Site, sign_fact
from rmb_peer.protocol.directory.partner_facts import Export, Partner
from rmb_peer.protocol.directory.state import Directory
from rmb_peer.protocol.link.outcomes import SUBPROTOCOL
from rmb_peer.protocol.signatures import Ed25519Signer
from rmb_peer.protocol.twin import Twin
from rmb_peer.protocol.twin_record import sign_twin
from rmb_peer.runtime.concurrency.tasks import end_tasks
from rmb_peer.runtime.network.relay_trust import RelayTrust
from tests.benchmarks.machine import cpu_s, resident_bytes
from tests.benchmarks.network_setup import operate, reached, start_direct_relay
from tests.support.certificates import issue
from tests.support.ports import server_port

GROWTH_MIB_MAX = 50
SITES = 10
IDLE_S = 20


class ScriptedPartner:
    """A network with one relay, whose extract never changes."""

    def __init__(self, number: int, folder: Path) -> None:
        self.name = f"partner-{number}"
        self._network, self._seed, self._port = Ed25519Signer(os.urandom(32)), os.urandom(32), server_port()
        self._identity, self._file, pem = RelayIdentity(self._seed), folder / f"{self.name}.pem", issue(number + 1)
        self._file.write_bytes(pem.certificate + pem.key)
        self._relay = Relay(self._identity.public_key, f"wss://127.0.0.1:{self._port}", pin_of_file(self._file))
        first = NEW_ID_MIN + (number + 1) * SITES
        self._sites = {twin: Ed25519Signer(os.urandom(32)) for twin in range(first, first + SITES)}
        self.is_following = False

    async def start(self, stack: AsyncExitStack, invitation) -> None:
        """Serve the extract, accept the invitation, follow the inviter and open a link to it."""
        key, ticket = invitation.network_key, invitation.partner_ticket
        facts = [self._relay, Partner(key, "acme", partnership_of(ticket))]
        facts += [Export(key, twin, site.account, f"site-{twin}") for twin, site in self._sites.items()]
        entries = [sign_fact(self._network, fact, Version(1, number)) for number, fact in enumerate(facts, 1)]
        twins = (Twin(twin, site.account, frozenset([self._relay.name]), None, 1) for twin, site in self._sites.items())
        self._entries = [entry.to_json() for entry in entries]
        self._records = [sign_twin(twin, self._sites[twin.id]).to_json() for twin in twins]
        (app := web.Application()).router.add_post(PARTNERS_PATH + "/{key}/extract", self._extract)
        await (runner := web.AppRunner(app, access_log=None, handler_cancellation=True, shutdown_timeout=0.01)).setup()
        stack.push_async_callback(runner.cleanup)
        await web.TCPSite(runner, "127.0.0.1", self._port, ssl_context=Certificates(self._file).context).start()

        (directory := Directory()).merge(entries[0])
        inviter = Relay(invitation.relay_key, invitation.relay, invitation.tls_pin)
        client = await stack.enter_async_context(aclosing(PartnerClient(Ed25519Signer(self._seed))))
        reply, _ = await client.post(
            inviter, "", propose(self._network, directory, key, ticket, self._network.account), is_private=True
        )
        assert reply.status == 200, reply
        stack.push_async_callback(end_tasks, [asyncio.create_task(self._follow(client, inviter))])
        proof = sign_link(self._identity, self._relay.name, inviter.name, os.urandom(NONCE_BYTES), time.time())
        proof = as_partner(proof, self._network.account, self._relay.key)
        trust = RelayTrust([f"{inviter.name}={inviter.tls_pin}"]).tls_for(
            "127.0.0.1", int(inviter.name.split(":")[1]), secure=True
        )
        await stack.enter_async_context(
            connect(inviter.url, subprotocols=[SUBPROTOCOL], additional_headers=proof, ssl=trust)
        )

    async def _extract(self, request: web.Request) -> web.Response:
        if (body := await request.json())["cursor"] != "all":
            return web.json_response({"cursor": "all", "revision": 2, "entries": self._entries, "twins": self._records})
        await asyncio.sleep(min(body["wait"], WAIT_S))
        return web.json_response({"cursor": "all", "revision": 2, "entries": self._entries[:2]})

    async def _follow(self, client: PartnerClient, inviter: Relay) -> None:
        body = {"cursor": "", "wait": WAIT_S, "not_imported": [], "entries": self._entries[:1]}
        path = f"/{self._network.account.hex()}/extract"
        while True:
            reply, _ = await client.post(inviter, path, body, is_private=True, wait_s=WAIT_S)
            assert reply.status == 200, reply
            body["cursor"], self.is_following = reply.body["cursor"], True


async def measure(folder: Path, count: int) -> dict[str, float]:
    """Return what a relay with `count` partners uses, once every link is up and has been idle."""
    async with AsyncExitStack() as stack:
        relay = await start_direct_relay(stack, folder, "--network", "acme", "--tls", "own")
        network = await open_network(relay.operator.redis)
        own = range(NEW_ID_MIN, NEW_ID_MIN + SITES)
        await network.writer.add(*(Site(one, one.to_bytes(32), f"shop-{one}") for one in own))
        await network.writer.add(*(Membership(one, "shops") for one in own))
        changes = PartnerChanges(network.store, network.writer)
        partners = [ScriptedPartner(number, folder) for number in range(count)]
        for partner in partners:
            await partner.start(stack, await changes.invite(partner.name, None))
            await changes.share(partner.name, ["@shops"], is_shared=True)

        async def is_up() -> bool:
            listed = await operate(relay, "partner", "list")
            states = [(one["link"], len(one["imported"]), len(one["exported"])) for one in listed]
            return states == [("up", SITES, SITES)] * count and all(one.is_following for one in partners)

        await reached(is_up)
        before_s = cpu_s(relay.program.pid)
        await asyncio.sleep(IDLE_S)
        load, mib = (cpu_s(relay.program.pid) - before_s) / IDLE_S, resident_bytes(relay.program.pid) / 2**20
        assert await is_up()
        redis_mib = (await relay.operator.redis.info("memory"))["used_memory"] / 2**20
        return {"mib": round(mib, 1), "redis_mib": round(redis_mib, 1), "idle_cpu_percent": round(100 * load, 1)}


async def run(folder: Path, count: int, rounds: int) -> float:
    growths = []
    for number in range(rounds):
        none, many = await asyncio.gather(*(measure(folder / f"{number}-{one}", one) for one in (0, count)))
        print(json.dumps({"none": none, "many": many}), flush=True)
        growths.append(many["mib"] - none["mib"])
    return median(growths)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--partners", type=int, default=100)
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="rmb-bench-") as folder:
        growth = asyncio.run(run(Path(folder), options.partners, options.rounds))
    print(f"{options.partners} partners need {growth:.1f} MiB more")
    return int(growth > GROWTH_MIB_MAX)


if __name__ == "__main__":
    sys.exit(main())
