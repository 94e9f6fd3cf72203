"""The life cycle of durable messages, as a seeded state machine on the real scripts and commands.

A job is one piece of work, however many messages carry it. The checker knows nothing of `endings.py`: it keeps its own
books from what the program sent and was told, what the worker did, and what the operators saw.
`LastWord` does the same for keys that are superseded and cancelled in order.
"""

import json
import os
import random
import time
from dataclasses import dataclass

import pytest

from rmb_peer.durable import wire
from rmb_peer.queues.keys import DEAD, KEYS_PREFIX, LOCAL_REQUESTS
from tests.support.stepped_sites import HUB, KEEP_S, SHOP, in_seconds, job_of, settle, stepped_sites

SEEDS = int(os.environ.get("LIFE_CYCLE_SEEDS", "12"))
STEPS = 90
WEIGHTS = {
    "send": 9, "repeat": 4, "deliver": 12, "report": 8, "start": 6, "end": 6, "release": 2, "cancel": 3, "decline": 2,
    "expire_in_queue": 1, "expire_in_list": 1, "unshare": 2, "restart": 1, "paste": 5, "give_up": 1, "retry_at_hub": 1,
    "replace": 4 * hasattr(wire, "REPLACE_PREFIX"),
}  # fmt: skip


@dataclass
class Job:
    """`forbidden` says why it must not start any more. One that is `unwanted` need not be done."""

    key: str | None
    options: dict
    starts: int = 0
    effects: int = 0
    forbidden: str = ""
    unwanted: bool = False


class Machine:
    def __init__(self, shop, hub, seed):
        self.shop, self.hub, self.chance = shop, hub, random.Random(seed)
        self.jobs = {}
        self.open = {}
        self.running = []
        self.ahead_s = KEEP_S + 1000

    def pick(self, items):
        return self.chance.choice(items) if items else None

    async def send(self, key=None, **options):
        name = f"job-{len(self.jobs)}"
        options |= {"not_before": in_seconds(600)} if self.chance.random() < 0.4 else {}
        self.jobs[name] = job = Job(key or self.pick([name, name, None]), options)
        await self.shop.send(name, job.key, **options)

    async def repeat(self):
        if name := self.pick([name for name, job in self.jobs.items() if job.key and not job.unwanted][-3:]):
            await self.shop.send(name, self.jobs[name].key, **self.jobs[name].options)

    async def replace(self):
        if job := self.pick([job for job in self.jobs.values() if job.key and not job.unwanted][-3:]):
            job.unwanted = True
            await self.send(job.key, replace=True)
            if self.chance.random() < 0.5:
                await self.shop.cancel()

    async def deliver(self):
        await self.hub.read_cancellations(self.shop)
        await self.shop.transfer(self.hub, loses_ack=self.chance.random() < 0.2, count=self.pick([1, 256, 256]))

    async def report(self):
        await self.hub.local.reports.sweep(time.time())
        await self.hub.transfer(self.shop, loses_ack=self.chance.random() < 0.2)
        await self.shop.local.outcomes.sweep(time.time())

    async def release(self):
        await self.hub.release_scheduled()

    async def start(self):
        if request := await self.hub.start_job():
            job = self.jobs[job_of(request)]
            assert not job.forbidden, f"a job runs that was {job.forbidden}"
            job.starts += 1
            self.running.append(request)

    async def end(self, codes=(None, 500, 504)):
        """A handler fails without an effect. One that has timed out completes its work."""
        if self.running:
            request = self.running.pop(0)
            code = self.pick(codes)
            self.jobs[name := job_of(request)].effects += code != 500
            assert sum(job.effects for job in self.family(name)) <= 1, "work is done twice"
            await self.hub.respond(request, code)

    async def cancel(self):
        """Cancel the first open message of a job."""
        if name := self.pick(list(self.open.values())):
            is_alone = name not in await self.lettered(self.shop) and len(self.family(name)) == 1
            uid = next(uid for uid, its in self.open.items() if its == name)
            (result,) = await self.shop.cancel(uid=uid)
            outcomes = await self.hub.read_cancellations(self.shop)
            for job in self.family(name):
                job.unwanted = True
            if is_alone and result["outcome"] == "sent" and outcomes[0] == "removed":
                self.jobs[name].forbidden = "cancelled by its sender"

    async def decline(self):
        await settle(self.shop, self.hub)
        if (request := self.pick(await self.hub.waiting())) and await self.hub.cancel_scheduled(request["ref"]):
            job = self.jobs[name := job_of(request)]
            job.unwanted = True
            if name not in await self.lettered(self.shop):
                job.forbidden = "cancelled by its receiver"

    async def expire_in_queue(self):
        await self.shop.fail_queue(102)

    async def expire_in_list(self):
        self.ahead_s += 60
        await self.hub.local.reports.sweep(time.time() + self.ahead_s)

    async def unshare(self):
        """The sender may be offline until it is shared again."""
        await self.hub.shut_out(SHOP)
        if self.chance.random() < 0.7:
            await self.shop.fail_queue(403)
            await self.shop.local.outcomes.abandon(HUB, list(self.open), 403, "not shared")
        await self.hub.local.reports.fail_withheld(SHOP, lambda _: True)

    async def restart(self):
        self.pick([self.shop, self.hub]).restart()

    async def paste(self):
        """Both operators run what their status offers. After a warning, they first ask the receiver."""
        offered = {}
        for site in (self.shop, self.hub):
            letters = await site.letters()
            for words, has_warning in await site.offers("retry"):
                names = [letters[one]["job"] for one in await site.dead(*words, "--dry-run")]
                assert all(offered.setdefault(name, site) is site for name in names), "both sites are asked to retry"
                if not has_warning or not any([await self.receiver_objects(name) for name in names]):
                    assert len(await site.dead(*words)) == len(names)
                    if not names:  # `dead retry` leaves the letters that a waiting replacement is about to delete
                        await site.cancel()
                        assert words not in [offer for offer, _ in await site.offers("retry")], "an offer does nothing"

    async def give_up(self):
        busy = {*self.open.values(), *map(job_of, await self.hub.waiting())}
        for words, _ in await self.shop.offers("acknowledge"):
            await self.shop.dead(*words)
            for name in await self.lettered(self.shop) - busy:
                self.jobs[name].forbidden = "given up"
                self.jobs[name].unwanted = True

    async def retry_at_hub(self):
        """Nobody has asked for it, so only its key keeps the job from running twice."""
        letters = await self.hub.letters()
        jobs = {name: self.jobs[one["job"]] for name, one in letters.items() if b'"key":' in one[b"raw"]}
        if name := self.pick([name for name, job in jobs.items() if not job.unwanted and not job.starts]):
            await self.hub.dead("retry", name)
            await self.finish_all()

    def family(self, name):
        """Return a job with those that it replaces or is replaced by."""
        job = self.jobs[name]
        return [one for one in self.jobs.values() if one is job or (job.key and one.key == job.key)]

    async def receiver_objects(self, name):
        at_hub = map(job_of, [*self.running, *await self.hub.waiting()])
        is_declined = self.jobs[name].forbidden == "cancelled by its receiver"  # an unsharing can cut that report off
        return is_declined or name in at_hub or any(job.effects for job in self.family(name))

    async def lettered(self, site):
        return {one["job"] for one in (await site.letters()).values()}

    async def read_endings(self):
        for entry in map(json.loads, await self.shop.redis.rpop("ret", 1000) or ()):
            if entry.get("receipt") == "accepted":
                self.open[entry["uid"]] = entry["ref"]
            elif entry.get("receipt") != "delivered":
                assert self.open.pop(entry["uid"], None), "a message ends twice"

    async def finish_all(self):
        await settle(self.shop, self.hub)
        await self.release()
        while self.running or await self.hub.waiting():
            await self.start()
            await self.end([None])
        await settle(self.shop, self.hub)

    async def check_the_end(self):
        await self.finish_all()
        await self.read_endings()
        assert not self.open, "a message never ends"
        lettered = await self.lettered(self.shop)
        for name, job in self.jobs.items():
            assert job.effects or job.unwanted or name in lettered, "a job has vanished"
        for name, job in self.jobs.items():
            if job.key and not any(one.starts for one in self.family(name)):
                until_s = await self.hub.redis.zscore(f"{KEYS_PREFIX}{SHOP}", wire.key_digest(job.key.encode()))
                assert until_s is None, "a key stays taken that no worker has had"


@pytest.mark.ci_rows("9")
@pytest.mark.slow
@pytest.mark.parametrize("seed", range(SEEDS))
async def test_no_job_is_lost_repeated_or_revived(store_of_worker, seed):
    async with stepped_sites(store_of_worker) as (shop, hub):
        machine = Machine(shop, hub, seed)
        # Each run leaves some kinds of steps out, so that one fault cannot hide another.
        weights = {name: weight for name, weight in WEIGHTS.items() if weight > 4 or machine.chance.random() < 0.6}
        for step in machine.chance.choices(list(weights), list(weights.values()), k=STEPS):
            await getattr(machine, step)()
            await machine.read_endings()
            print(step, list(machine.open.values()), await machine.lettered(shop))
        await machine.check_the_end()


LAST_WORD_WEIGHTS = {
    "supersede": 10, "say_again": 6, "cancel_in_order": 4, "process_cancellations": 4, "deliver": 10, "report": 6,
    "start": 8, "end": 6, "release": 2, "restart": 1, "move_too_far": 2, "cancel_twice": 3,
}  # fmt: skip


@dataclass(eq=False)
class Word:
    """A request for a key, with the repeats that follow it. A cancellation has no `job`."""

    job: str | None
    has_started: bool = False
    has_failed: bool = False


class LastWord(Machine):
    """A program that moves and cancels without waiting. For each key, that takes effect in the order of its pushes."""

    def __init__(self, shop, hub, seed):
        super().__init__(shop, hub, seed)
        self.words = {key: [Word(None)] for key in "abc"}
        self.outdated = set()

    async def say(self, key, job):
        if job != self.words[key][-1].job:
            self.words[key].append(Word(job))
        await self.shop.send(job, key, supersede=True, **self.jobs[job].options)

    async def supersede(self):
        key = self.pick(list(self.words))
        job = f"job-{len(self.jobs)}"
        self.jobs[job] = Job(key, self.pick([{}, {}, {"not_before": in_seconds(600)}]))
        await self.say(key, job)

    async def say_again(self):
        """Send one of a key's last two versions again."""
        key = self.pick(list(self.words))
        if job := self.pick([word.job for word in self.words[key] if word.job][-2:]):
            await self.say(key, job)

    async def cancel_in_order(self):
        key = self.pick(list(self.words))
        self.words[key].append(Word(None))
        await self.shop.redis.lpush(LOCAL_REQUESTS, json.dumps({"dst": HUB, "cancel": key}))
        await self.shop.take_input()

    async def move_too_far(self):
        """The new version is rejected, and acts as a cancellation."""
        key = self.pick(list(self.words))
        self.words[key].append(Word(None))
        request = {"cmd": "work", "dst": HUB, "json": 0, "keep": 60, "key": key}
        request["one_way"] = {"supersede": True, "not_before": in_seconds(3600)}
        await self.shop.redis.lpush(LOCAL_REQUESTS, json.dumps(request))
        await self.shop.take_input()
        ((letter, _),) = await self.shop.redis.xrevrange(DEAD, count=1)
        await self.shop.dead("purge", letter.decode())

    async def cancel_twice(self):
        """The repeat says `finished` exactly if the first one has."""
        key = self.pick(list(self.words))
        self.words[key].append(Word(None))
        await self.shop.cancel(batch=1000)
        is_finished = []
        for _ in range(2):
            await self.shop.redis.lpush(LOCAL_REQUESTS, json.dumps({"dst": HUB, "cancel": key, "confirm": "results"}))
            await self.shop.take_input()
            (result,) = await self.shop.cancel()
            is_finished.append(result["outcome"] == "finished")
        assert is_finished[0] == is_finished[1]

    async def process_cancellations(self):
        await self.shop.cancel(batch=self.pick([1, 2, 100]))

    async def deliver(self):
        """As in a gateway, a batch waits for the open cancellations. From then on, only the last words may start."""
        await self.shop.cancel(batch=1000)
        await super().deliver()
        self.outdated = {word for words in self.words.values() for word in words[:-1]}

    async def start(self):
        if request := await self.hub.start_job():
            job = job_of(request)
            current = next(word for word in self.words[self.jobs[job].key] if word not in self.outdated)
            assert current.job == job, "a job runs that was superseded or cancelled"
            assert not current.has_started, "a job runs twice"
            current.has_started = True
            self.running.append((request, current))

    async def end(self, codes=(None, 500)):
        if self.running:
            request, word = self.running.pop(0)
            code = self.pick(codes)
            word.has_failed = code is not None
            await self.hub.respond(request, code)

    async def check_the_end(self):
        await self.deliver()
        await self.finish_all()
        await self.read_endings()
        assert not self.open, "a message never ends"
        last = [words[-1] for words in self.words.values() if words[-1].job]
        assert all(word.has_started for word in last), "a last word has not run"
        assert await self.lettered(self.shop) == {word.job for word in last if word.has_failed}
        assert not await self.lettered(self.hub)


@pytest.mark.ci_rows("0")
@pytest.mark.slow
@pytest.mark.parametrize("seed", range(SEEDS // 2))
async def test_the_last_word_for_a_key_wins(store_of_worker, seed):
    async with stepped_sites(store_of_worker) as (shop, hub):
        machine = LastWord(shop, hub, seed)
        for step in machine.chance.choices(list(LAST_WORD_WEIGHTS), list(LAST_WORD_WEIGHTS.values()), k=STEPS):
            await getattr(machine, step)()
            await machine.read_endings()
            print(step, machine.words)
        await machine.check_the_end()
