"""The durable messages of two gateways on real Redis databases, moved one step at a time.

The test is their network, clock and worker.
"""

import asyncio
import io
import json
import re
import shlex
import time
from base64 import b64decode, b64encode
from collections import Counter
from contextlib import AsyncExitStack, asynccontextmanager, redirect_stderr, redirect_stdout
from datetime import UTC, datetime
from types import SimpleNamespace
from unittest.mock import MagicMock

from rmb_peer.commands import dead
from rmb_peer.commands.bulk.declining import cancel_received
from rmb_peer.commands.shared.store import with_store
from rmb_peer.durable import wire
from rmb_peer.durable.accepting.intake import Offer
from rmb_peer.durable.base import Outcome
from rmb_peer.durable.endings import Ending
from rmb_peer.durable.local_messages import durable_uid
from rmb_peer.durable.parts import DurableMessages
from rmb_peer.durable.receiving.reports import Reply
from rmb_peer.durable.receiving.signers import SIGNER_BYTES, Signers
from rmb_peer.endpoint.checks import Arrival
from rmb_peer.gateway.cancellation.cancel_marks import CancelMarks
from rmb_peer.gateway.cancellation.cancellations import Cancellations
from rmb_peer.gateway.cancellation.cancelled import Cancelled
from rmb_peer.gateway.features.durable_setup import durable_rules, local_side
from rmb_peer.inspection.health import _published_problems
from rmb_peer.protocol.address import Address
from rmb_peer.protocol.cancellation import read_cancel_request
from rmb_peer.protocol.ids import request_uid
from rmb_peer.protocol.pb.durable_pb2 import Ack, Batch
from rmb_peer.protocol.pb.envelope_pb2 import Envelope
from rmb_peer.queues import keys
from rmb_peer.queues.base import TakenItem
from rmb_peer.queues.codec.messages import parse_request, parse_response
from rmb_peer.queues.database.retrying_store import RetryingStore
from rmb_peer.queues.database.rollbacks import Rollbacks
from rmb_peer.queues.dead.dead_letters import DeadLetterLimits, DeadLetterTrimmer
from rmb_peer.queues.dead.departed import DepartedRequests
from rmb_peer.queues.lists.cancel_search import CancelSearch
from rmb_peer.queues.lists.quotas import WaitingLimits
from rmb_peer.queues.lists.service_lists import ServiceLists
from rmb_peer.queues.received.formats import read_member
from rmb_peer.queues.records.journal import Journal
from rmb_peer.store.address import StoreAddress
from rmb_peer.store.client import StoreClient
from tests.durable.test_local_programs import Names, OfflineRegistry
from tests.support.durable_parts import NO, new_cancel_command, resolves
from tests.support.queue_parts import new_capacity
from tests.support.services import emptied

SHOP, HUB = 1, 2
KEEP_S = 7200
LIST = "msgbus.work"
EVERY_ENDING = "--all", "--ending", ",".join(one.value.label for one in Ending if one.value.letter_at)
"""The flags of `dead retry` for the letters of all durable messages, also those that the repair leaves."""
SIGNERS = Signers(b"s" * SIGNER_BYTES, b"s" * SIGNER_BYTES)


def in_seconds(seconds):
    return datetime.fromtimestamp(int(time.time()) + seconds, UTC).isoformat()


class Site:
    """One gateway. `at_relay` has the payloads of its `rmb.cancel` requests that the other has not read yet.

    `responses` has its responses to those of the other site, by the uid that they cancel.
    """

    def __init__(self, twin, url, redis, client):
        self.twin, self.url, self.redis, self.client = twin, url, redis, client
        self.store = RetryingStore(client)
        self.cancelled = Cancelled(CancelMarks(), Journal())
        self.at_relay = []
        self.references = {}
        self.responses = {}
        self.unread_age = 0
        self.restart()

    def restart(self):
        def call(*words):
            return self.client.call(words)

        self.lists = ServiceLists(self.client, WaitingLimits())
        self.trimmer = DeadLetterTrimmer(self.client, DeadLetterLimits())
        endpoint = MagicMock(message_bytes_max=2**20, counts=Counter())
        endpoint.gate.allows = lambda *_: True
        endpoint.gate.policy.allowed_as = lambda *_: ()
        endpoint.gate.guests.sharing = lambda twin: ()
        endpoint.pool.confirms_clock = lambda: True
        queues = SimpleNamespace(
            store=self.store, call=call, capacity=new_capacity(call), dead_letters=self.trimmer,
            service_lists=self.lists,
            rollbacks=Rollbacks(self.store), backlog_filled_redis=bool, until_room=resolves(),
        )  # fmt: skip
        config = SimpleNamespace(
            durable_bytes_max=2**24,
            durable_share=50,
            files=None,
            redis=self.url,
            unread_age=self.unread_age,
        )
        registry = OfflineRegistry()
        names, journal = Names(registry, {"hub": HUB}), Journal()
        self.local = local_side(config, endpoint, queues, names, registry, journal, None)
        self.local.outcomes.still_owed = resolves(set())
        self.durable = DurableMessages(
            self.local, endpoint, self.lists, queues.rollbacks, durable_rules(endpoint, None), names, journal,
            metered=False, redis_url=self.url, is_removed=NO, is_cancelled=self.cancelled.has, is_cancelling=NO,
            is_held=NO,
        )  # fmt: skip

    async def _taken(self, name, kind):
        while raw := await self.redis.rpop(name):
            yield TakenItem((await self.redis.xadd(keys.OUTBOX, {"q": raw})).decode(), kind, raw)

    async def take_input(self):
        """Process what programs and commands have pushed. Return the uids of the new messages."""
        uids = []
        async for taken in self._taken(keys.LOCAL_REQUESTS, "request"):
            request = parse_request(taken.raw)
            if request.durability is None:
                self.at_relay.append(request.payload)
                self.references[read_cancel_request(request.payload).uid] = request.reference
            else:
                uids.append(durable_uid(request_uid(b"key", taken.entry)))
                await self.local.intake.accept([Offer(taken, uids[-1], request, request.payload)])
        async for taken in self._taken(keys.LOCAL_REPLIES, "response"):
            await self.local.reports.take([Reply(taken, parse_response(taken.raw))])
        await self.redis.xtrim(keys.OUTBOX, 0, approximate=False)
        return uids

    async def send(self, job, key=None, dst=HUB, cmd="work", receipt="finished", **one_way):
        request = {"cmd": cmd, "dst": dst, "json": job, "ref": job, "ret": "ret", "keep": KEEP_S, "key": key}
        request |= {"one_way": one_way or True, "receipt": receipt}
        await self.redis.lpush(keys.LOCAL_REQUESTS, json.dumps(request))
        (uid,) = await self.take_input()
        return uid

    async def cancel(self, batch=100, **entry):
        """Process this cancellation, if any, after those that wait. Return its results."""
        results = []

        async def conclude(deliveries, *_):
            results.extend(json.loads(deliveries[0].value)["results"])

        batch = await self.redis.rpop(keys.CANCELLATIONS, batch) or []
        batch += [json.dumps(entry | {"confirm": "results"}).encode()] if entry else []
        queues = SimpleNamespace(conclude=conclude, recall=lambda _: asyncio.sleep(0, [None]))
        address = StoreAddress.of(self.redis)
        await Cancellations(address, self.store, queues, None, Journal(), str, durable=self.durable)._process(batch)
        await self.take_input()
        return results

    async def read_cancellations(self, sender):
        """Return the outcome of each `rmb.cancel` that waited at the relay."""
        outcomes = []
        envelope = Envelope(uid="c")
        envelope.request.command = "rmb.cancel"
        async with asyncio.TaskGroup() as tasks:
            search = CancelSearch(self.store, self.lists.removed)
            durable = {
                "end_durable": self.local.reports.cancelled,
                "remove_replaced": self.durable.receiver.remove_replaced,
            }
            durable["forget_failure"] = self.local.reports.forget_failure
            command = new_cancel_command(search, tasks, cancelled=self.cancelled, **durable)
            while sender.at_relay:
                arrival = Arrival(envelope, Address(sender.twin), "request", 600, (), 0, sender.at_relay.pop(0))
                response = (await command.answer(arrival)).payload
                self.responses[read_cancel_request(arrival.payload).uid] = response
                outcomes.append(json.loads(response)["outcome"])
        return outcomes

    async def take_responses(self, receiver):
        """Process the other site's responses to `rmb.cancel`, and return the results for `confirm` lists."""
        for uid, payload in receiver.responses.items():
            fields = {"ver": 1, "ref": self.references[uid], "src": str(receiver.twin), "now": 0, "err": None}
            await self.redis.lpush(keys.CANCELLATIONS, json.dumps(fields | {"dat": b64encode(payload).decode()}))
        receiver.responses.clear()
        return await self.cancel()

    async def transfer(self, other, *, loses_ack=False, count=256):
        """Send one batch of each queue for the other site. Return whether there was any."""
        queue = self.local.queue
        names = [name for name in sorted(await queue.destinations()) if name.startswith(str(other.twin))]
        for name in names:
            ids = (await queue.select(name, None, count, 2**20, time.time())).ids
            records = await queue.records(ids)
            batch = Batch(version=wire.VERSION, series=ids[0].series, messages=[one.message for one in records])
            for one, message in zip(ids, batch.messages, strict=True):
                message.number, message.keep_s, message.wants_copy = one.number, KEEP_S, message.one_way
            response = await other.durable.receiver.receive(self.twin, batch.SerializeToString(), True, signers=SIGNERS)
            ack = Ack.FromString(response)
            outcomes = [
                Outcome(one, record, other.twin, (result, "rejected") if result > 2 else None, result in (1, 2))
                for one, record, result in zip(ids, records, ack.results, strict=True)
            ]
            outcomes = [
                one._replace(is_last_copy=one.id.uid in ack.lacking, payload_differs=result == 2)
                for one, result in zip(outcomes, ack.results, strict=True)
            ]
            await self.local.conclude([] if loses_ack else outcomes)
        return bool(names)

    async def fail_queue(self, code):
        await self.durable._sender.fail(await self.local.queue.first(str(HUB)), code, "failed in the queue")

    async def shut_out(self, twin):
        """Take a site's access away, and give it back."""
        departed = DepartedRequests(self.store, lambda *_: None)
        await departed.store({twin: "its sender has lost access"})
        await departed.move()
        await departed.store({})

    async def release_scheduled(self):
        for member, _ in await self.redis.zpopmin(keys.LATER, 1000):
            await self.redis.lpush(LIST, member[read_member(member).entry_at :])

    async def waiting(self):
        """Return the requests that wait for a worker or for their time, in order."""
        later = [member[read_member(member).entry_at :] for member in await self.redis.zrange(keys.LATER, 0, -1)]
        return [json.loads(raw) for raw in (*reversed(await self.redis.lrange(LIST, 0, -1)), *later)]

    async def start_job(self):
        return json.loads(await self.redis.rpop(LIST) or "null")

    async def respond(self, request, code=None):
        error = code and {"code": code, "message": "the handler's error"}
        response = {"ver": 1, "ref": request["ref"], "dst": request["src"], "dat": "", "now": 0, "err": error}
        await self.redis.lpush(keys.LOCAL_REPLIES, json.dumps(response))
        await self.take_input()

    async def letters(self):
        """Return the fields of each dead letter by id, with its `job`."""
        rows = await self.redis.xrange(keys.DEAD)
        return {name.decode(): one | {"job": one[b"raw"] and job_of(json.loads(one[b"raw"]))} for name, one in rows}

    def _inspect(self, work):
        found = []
        with_store("test", self.url, lambda store: found.append(work(store)))
        return found[0]

    async def cancel_scheduled(self, uid):
        count = self._inspect(lambda store: cancel_received(store, uid))
        await self.take_input()
        return bool(count)

    async def offers(self, action):
        """Return the arguments of each `dead ACTION` in the status, and whether its sentence has a condition."""
        await self.trimmer.trim()
        failed = self._inspect(lambda store: store._failed_durable(store.dead_totals()))
        remedy = " ".join(problem.remedy for problem in _published_problems({"failed_durable": failed}))
        found = re.findall(rf"([^.`]*)`rmb-peer dead ({action}[^`]*)`", remedy)
        return [(shlex.split(words), "may be done" in sentence) for sentence, words in found]

    async def dead(self, *words, exit_code=None):
        """Run `rmb-peer dead`, and return the ids of the letters that it has retried. Check `exit_code`, if given."""
        with redirect_stdout(out := io.StringIO()), redirect_stderr(io.StringIO()):
            code = dead.main([*words, "--json", "--redis", self.url])
        assert exit_code in (None, code)
        await self.take_input()
        return json.loads(out.getvalue()).get("retried")


def job_of(request):
    return json.loads(b64decode(request["dat"]))


async def settle(shop, hub):
    """Let everything travel that can."""
    await shop.cancel()
    await hub.read_cancellations(shop)
    while (
        await shop.transfer(hub)
        or await hub.local.reports.sweep(time.time())
        or await hub.transfer(shop)
        or await shop.local.outcomes.sweep(time.time())
    ):
        pass


@asynccontextmanager
async def stepped_sites(server_url):
    async with AsyncExitStack() as stack:
        sites = []
        for twin in (SHOP, HUB):
            redis = await stack.enter_async_context(emptied(url := f"{server_url}/{twin}"))
            await redis.connection_pool.disconnect()  # emptying the server ends its other connections
            client = StoreClient(StoreAddress.of(redis))
            stack.push_async_callback(client.close)
            sites.append(Site(twin, url, redis, client))
        yield sites
