"""Replacing and cancelling by key, and the keys of dead letters, on the real scripts."""

import asyncio
import hashlib
import json
import re
import time
from pathlib import Path

import pytest

from rmb_peer.durable import keys, wire
from rmb_peer.durable.endings import Ending
from rmb_peer.durable.local_messages import request_entry, request_record
from rmb_peer.durable.resending.retry import Retry
from rmb_peer.protocol.cancellation import ReplacedRequest
from rmb_peer.protocol.pb.durable_pb2 import Message
from rmb_peer.queues.codec.cancel_messages import parse_cancellation
from rmb_peer.queues.codec.messages import MalformedMessage, parse_request
from rmb_peer.queues.keys import CANCELLATIONS, DEAD, LATER, LOCAL_REQUESTS, OWED_DEADLINES, TRIES_PREFIX
from rmb_peer.queues.leasing.janitor import Janitor
from tests.support.stepped_sites import EVERY_ENDING, HUB, KEEP_S, LIST, SHOP, in_seconds, job_of, settle, stepped_sites


@pytest.fixture
async def sites(store_of_worker):
    async with stepped_sites(store_of_worker) as made:
        yield made


async def jobs(hub):
    return list(map(job_of, await hub.waiting()))


async def errors(shop):
    entries = map(json.loads, await shop.redis.rpop("ret", 1000))
    return sorted((one["ref"], one["err"]["code"]) for one in entries if one["err"])


async def endings(site):
    return [one[b"ending"].decode() for one in (await site.letters()).values()]


def test_the_manual_has_the_table():
    page = (Path(__file__).parents[2] / "docs/reference/endings.md").read_text()
    rows = re.findall(r"(?m)^\| `([a-z-]+)` \| [^|]+ \| (.+) \|$", page)
    expected = []
    for rule in (ending.value for ending in Ending):
        retry = "-" if rule.letter_at is None else "runs again" if rule.bypasses_key else "checks the key"
        expected.append(
            (rule.label, " | ".join([rule.work, rule.key, rule.letter_at or "-", retry, rule.offer or "-"]))
        )
    assert rows == expected


def test_the_bytes_of_a_replacement_and_what_an_older_receiver_makes_of_it():
    raw = b'{"cmd":"work","dst":2,"json":1,"exp":60,"key":"k","one_way":{"replace":true}}'
    record = request_record(parse_request(raw), "u", b"")
    message = record.message
    message.ClearField("schema")
    prefixed = b"rmb.replace.work".hex()
    assert message.SerializeToString() == bytes.fromhex(f"120175 1a10{prefixed} 403c 4a016b 5001 80013c b80101")
    assert Message(replaced=True).SerializeToString() == bytes.fromhex("c00101")
    assert ReplacedRequest("u", "work").encode() == b'{"replaced":"u","cmd":"work"}'
    record.destination = "2"
    letters = [parse_request(request_entry(record, may_replace=may)) for may in (True, False)]
    assert [(one.command, one.durability.replaces) for one in letters] == [("work", True), ("work", False)]


@pytest.mark.parametrize("fields", [{"one_way": {"replace": True}}, {"key": "k", "one_way": {"replace": "yes"}}])
def test_an_invalid_replacement_is_rejected(fields):
    with pytest.raises(MalformedMessage, match="`replace`"):
        parse_request(json.dumps({"cmd": "work", "dst": 2, "json": 1} | fields).encode())


@pytest.mark.parametrize("fields", [{"key": "k"}, {"key": 7, "dst": 2}, {"key": "k", "dst": 2, "dry_run": True}])
def test_an_invalid_cancellation_by_key_is_rejected(fields):
    with pytest.raises(MalformedMessage, match="`key`"):
        parse_cancellation(json.dumps(fields).encode())


@pytest.mark.parametrize("delay_s", [None, -5, 600])
@pytest.mark.parametrize("original", ["queued", "unacknowledged", "delivered"])
@pytest.mark.parametrize("is_announced", [False, True])
async def test_a_replacement_takes_the_place_of_its_original(sites, delay_s, original, is_announced):
    shop, hub = sites
    schedule = {} if delay_s is None else {"not_before": in_seconds(delay_s)}
    await shop.send("other", "other", **schedule)
    await shop.send("old", "k", **schedule)
    if original != "queued":
        await shop.transfer(hub, loses_ack=original == "unacknowledged")
    later = in_seconds(900)
    first = await shop.send("new", "k", replace=True, not_before=later)
    await shop.send("new", "k", replace=True, not_before=later)
    if is_announced:
        await shop.cancel()
        await hub.read_cancellations(shop)
        assert "old" not in await jobs(hub)
    await shop.transfer(hub, loses_ack=True)
    await shop.transfer(hub)
    await settle(shop, hub)
    assert (await jobs(hub), (await hub.waiting())[1]["ref"]) == (["other", "new"], first)
    assert (await errors(shop), await endings(shop), await endings(hub)) == ([("old", 499)], [], [])
    await shop.send("repeat", "k")
    await settle(shop, hub)
    assert await jobs(hub) == ["other", "new"]


@pytest.mark.parametrize("state", ["running", "finished", "requeued", "of another command"])
async def test_a_replacement_fails_visibly_and_leaves_the_original_alone(sites, state):
    shop, hub = sites
    await shop.send("old", "k")
    await settle(shop, hub)
    if state == "requeued":
        await hub.redis.set(TRIES_PREFIX + hashlib.sha1(await hub.redis.lindex(LIST, 0)).hexdigest(), 1)
    request = await hub.start_job() if state in ("running", "finished") else None
    if state == "finished":
        await hub.respond(request)
    await shop.send("new", "k", cmd="other" if state == "of another command" else "work", replace=True)
    await settle(shop, hub)
    assert (await errors(shop), await endings(shop)) == ([("new", 409)], ["key-taken"])
    assert (await jobs(hub), hub.cancelled.marks.by_twin) == ([] if request else ["old"], {})


async def test_the_repeat_of_a_replacement_that_has_run_is_a_duplicate(sites):
    shop, hub = sites
    await shop.send("new", "k", replace=True)
    await settle(shop, hub)
    await hub.respond(await hub.start_job())
    await shop.send("new", "k", replace=True)
    await settle(shop, hub)
    assert (await jobs(hub), await errors(shop)) == ([], [])


async def test_a_message_can_be_moved_while_the_quota_is_used_up(sites, monkeypatch):
    shop, hub = sites
    monkeypatch.setattr("rmb_peer.queues.lists.scheduled_quota.ENTRIES_MAX", 1)
    for job in ("old", "new", "much larger"):
        await shop.send(job, "k", replace=True, not_before=in_seconds(600))
        await shop.transfer(hub)
    await settle(shop, hub)
    assert (await jobs(hub), await errors(shop)) == (["new"], [("much larger", 429), ("old", 499)])


@pytest.mark.parametrize("delivered", range(3))
@pytest.mark.parametrize("by", ["key", "first", "repeat"])
async def test_a_cancellation_ends_the_repeats_but_a_repeat_leaves_the_original(sites, delivered, by):
    shop, hub = sites
    uids = {name: await shop.send(name if by == "key" else "first", "k") for name in ("first", "repeat")}
    if delivered:
        await shop.transfer(hub, count=delivered)
    (result,) = await (shop.cancel(key="k", dst="hub") if by == "key" else shop.cancel(uid=uids[by]))
    await shop.send("later", "k")
    await settle(shop, hub)
    if by == "repeat":
        assert (result["outcome"], uids["first"] in result["detail"]) == ("unconfirmed", True)
    else:
        assert (result["outcome"], result["uid"]) == ("sent" if delivered else "removed", uids["first"])
        if by == "first" and not delivered:
            assert result["detail"].endswith("cancelled too: 1")
    assert (await jobs(hub), await endings(shop)) == (["first" if by == "repeat" else "later"], [])


@pytest.mark.parametrize("is_delivered", [False, True])
@pytest.mark.parametrize(
    "change", [{"job": "right"}, {"cmd": "other"}, {"not_before": "2020-01-01T00:00:00Z"}], ids=str
)
async def test_the_cancellation_of_a_uid_leaves_a_correction_with_its_key(sites, is_delivered, change):
    shop, hub = sites
    first = await shop.send("wrong", "k")
    if is_delivered:
        await shop.transfer(hub)
    correction = await shop.send(**{"job": "wrong", "key": "k"} | change)
    await shop.send("wrong", "k")
    (result,) = await shop.cancel(uid=first)
    assert is_delivered or correction in result["detail"]
    await settle(shop, hub)
    assert await errors(shop) == [("wrong", 499)] * 2
    assert await hub.redis.zrange(OWED_DEADLINES, 0, -1) == [f"{SHOP} {correction}".encode()]


async def test_a_correction_that_the_cancelled_message_has_kept_out_can_be_retried(sites):
    shop, hub = sites
    first = await shop.send("wrong", "k")
    await shop.send("right", "k")
    await shop.transfer(hub)
    await shop.cancel(uid=first)
    await settle(shop, hub)
    assert await endings(shop) == ["key-taken"]
    await shop.dead("retry", *EVERY_ENDING)
    await settle(shop, hub)
    assert await jobs(hub) == ["right"]


_STATES = ["queued", "first delivered", "unacknowledged", "delivered"]


async def cancel_after_a_changed_repeat(shop, hub, change, state, replace):
    """Send a message, repeat it with other options, and cancel the first by its uid. Return that uid."""

    async def send(fields):
        request = {"cmd": "work", "dst": HUB, "json": "job", "key": "k", "keep": KEEP_S} | fields
        request["one_way"] = fields.get("one_way", {}) | {"replace": replace}
        await shop.redis.lpush(LOCAL_REQUESTS, json.dumps(request))
        return (await shop.take_input())[0]

    first = await send({})
    if state == "first delivered":
        await shop.transfer(hub)
    await send(change)
    if state in ("unacknowledged", "delivered"):
        await shop.transfer(hub, loses_ack=state == "unacknowledged")
    await shop.cancel(uid=first)
    await settle(shop, hub)
    return first


@pytest.mark.parametrize("state", _STATES)
@pytest.mark.parametrize("change", [{"keep": KEEP_S - 5}, {}], ids=str)
async def test_a_repeat_with_no_longer_keep_is_cancelled_with_the_first(sites, change, state):
    """A program may compute `keep` from a deadline."""
    shop, hub = sites
    await cancel_after_a_changed_repeat(shop, hub, change, state, replace=False)
    assert (await jobs(hub), await endings(shop)) == ([], [])


@pytest.mark.parametrize("replace", [False, True])
@pytest.mark.parametrize("state", _STATES)
@pytest.mark.parametrize(
    "change",
    [{"keep": 2 * KEEP_S}, {"ordering_key": "lane"}, {"one_way": {"not_before": "2020-01-01T00:00:00Z"}}],
    ids=["keep", "ordering key", "time"],
)
async def test_a_spared_repeat_runs_or_leaves_a_letter_if_the_first_is_cancelled(sites, change, state, replace):
    shop, hub = sites
    first = await cancel_after_a_changed_repeat(shop, hub, change, state, replace)
    assert (await jobs(hub), await endings(shop)) in ((["job"], []), ([], ["key-taken"]))
    await shop.dead("retry", *EVERY_ENDING)
    await settle(shop, hub)
    assert (await jobs(hub), await endings(shop)) == (["job"], [])
    assert (await hub.waiting())[0]["ref"] != first


async def test_a_key_is_cancelled_at_one_site_and_also_after_a_retry(sites):
    shop, hub = sites
    await shop.send("job", "k", dst=[HUB, 3])
    assert [one["outcome"] for one in await shop.cancel(key="k", dst=[3, 4])] == ["removed", "unknown"]
    await settle(shop, hub)
    await hub.respond(await hub.start_job(), 504)
    await settle(shop, hub)
    (letter,) = (await shop.letters()).values()
    assert b"the work may be done" in letter[b"reason"]
    await shop.dead("retry", *EVERY_ENDING)
    await settle(shop, hub)
    await shop.cancel(key="k", dst=HUB)
    assert await hub.read_cancellations(shop) == ["removed"]


@pytest.mark.parametrize("cause", ["unshared", "last copy"])
@pytest.mark.parametrize("is_resent_first", [False, True])
async def test_a_retry_at_the_receiver_takes_the_key_unless_it_is_taken(sites, cause, is_resent_first):
    shop, hub = sites
    uid = await shop.send("letter", "k")
    await settle(shop, hub)
    if cause == "unshared":
        await hub.shut_out(SHOP)
    else:
        await shop.redis.delete(f"{keys.SPARE_PREFIX}{HUB} {uid}")
    await hub.local.reports.sweep(time.time() + KEEP_S + 60)
    await settle(shop, hub)
    assert [bool(await site.offers("retry")) for site in sites] == [cause == "unshared", False]
    await shop.send("resent", "k")
    if is_resent_first:
        await settle(shop, hub)
    await hub.dead("retry", *EVERY_ENDING)
    await settle(shop, hub)
    assert (await jobs(hub), len(await hub.letters())) == ((["resent"], 1) if is_resent_first else (["letter"], 0))


@pytest.mark.slow
async def test_a_scheduled_message_that_expires_unreleased_frees_its_key(sites):
    shop, hub = sites
    await shop.send("old", "k", not_before=in_seconds(600))
    await settle(shop, hub)
    ((member, _),) = await hub.redis.zpopmin(LATER)
    await hub.redis.zadd(LATER, {re.sub(rb'"now":\d+', b'"now":1', member): 1})
    await Janitor(hub.redis).sweep()
    await hub.take_input()
    await shop.send("new", "k")
    await settle(shop, hub)
    assert (await jobs(hub), await endings(shop)) == (["new"], ["untaken"])


@pytest.mark.parametrize("by", ["key", "uid"])
@pytest.mark.parametrize("batch", [1, 100])
async def test_a_cancellation_that_waits_spares_a_message_that_is_sent_after_it(sites, by, batch):
    shop, hub = sites
    uid = await shop.send("old", "k")
    await shop.redis.lpush(CANCELLATIONS, json.dumps({"uid": uid} if by == "uid" else {"key": "k", "dst": HUB}))
    new = await shop.send("new", "k")
    await shop.cancel(batch=batch)
    await settle(shop, hub)
    assert await jobs(hub) == ["new"]
    assert [one["uid"] for one in await shop.cancel(key="k", dst=HUB)] == [new]


async def test_no_retry_revives_what_was_cancelled_or_replaced_after_its_failure(sites):
    shop, hub = sites
    for key in ("cancelled", "moved", "untouched"):
        await shop.send(key, key, dst="hub", replace=True)
    await shop.fail_queue(102)
    await shop.send("newer", "moved", replace=True)
    assert [one["outcome"] for one in await shop.cancel(key="cancelled", dst=[3, HUB])] == ["unknown", "removed"]
    await shop.dead("retry", *EVERY_ENDING)
    await settle(shop, hub)
    assert await jobs(hub) == ["newer", "untouched"]


@pytest.mark.parametrize(
    ("name", "entry"), [(CANCELLATIONS, {"key": "cancelled"}), (LOCAL_REQUESTS, {"cancel": "cancelled"})]
)
async def test_a_retry_leaves_what_is_cancelled_after_it_has_chosen_its_letters(sites, monkeypatch, name, entry):
    shop, hub = sites
    for key in ("first", "cancelled", "last"):
        await shop.send(key, key)
    await shop.fail_queue(102)
    run = Retry.run

    def cancel_and_run(retry):
        retry._store.call("LPUSH", name, json.dumps(entry | {"dst": HUB}))
        return run(retry)

    monkeypatch.setattr(Retry, "run", cancel_and_run)
    assert len(await shop.dead("retry", *EVERY_ENDING, exit_code=0)) == 2
    await settle(shop, hub)
    assert await jobs(hub) == ["first", "last"]
    assert await shop.redis.xlen(DEAD) == 0


async def test_a_name_that_cannot_be_resolved_is_not_taken_for_a_missing_message(sites):
    assert [one["outcome"] for one in await sites[0].cancel(key="k", dst="porto")] == ["unconfirmed"]


async def test_originals_that_are_removed_together_get_their_own_results(sites, monkeypatch):
    shop, hub = sites
    uids = [await shop.send(key, key) for key in "abcde"]
    await settle(shop, hub)
    await hub.start_job()
    monkeypatch.setattr(wire, "BATCH_MESSAGES_MAX", 2)
    removals = [hub.durable.receiver.remove_replaced(SHOP, uid, "work") for uid in uids[3::-1]]
    assert (await asyncio.gather(*removals), await jobs(hub)) == ([True, True, True, False], ["e"])


@pytest.mark.parametrize("cause", ["quota", "time"])
async def test_a_replacement_leaves_the_letter_of_a_later_one_that_was_rejected(sites, monkeypatch, cause):
    shop, _ = sites
    await shop.send("first", "k", replace=True)
    monkeypatch.setattr("rmb_peer.durable.allowance.Allowance.take", lambda *_, **__: "the queue is full")
    options = {"replace": True, "not_before": in_seconds(2 * KEEP_S if cause == "time" else 60)}
    request = {"cmd": "work", "dst": [HUB], "json": 2, "keep": KEEP_S, "key": "k", "one_way": options}
    await shop.redis.lpush(LOCAL_REQUESTS, json.dumps(request))
    await shop.take_input()
    await shop.cancel()
    assert await shop.redis.xlen(DEAD) == 1
