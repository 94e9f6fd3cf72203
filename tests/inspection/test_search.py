"""One search finds a message by its uid, `ref`, key or the beginning of its key, wherever it is."""

import asyncio
import time

import orjson
import pytest
from redis import Redis

from rmb_peer.cli import main
from rmb_peer.durable import keys as durable_keys
from rmb_peer.durable.base import MessageId
from rmb_peer.durable.generations import journal_hash
from rmb_peer.durable.key_lookup import unfinished
from rmb_peer.durable.wire import failure_text, rejection_text
from rmb_peer.gateway.monitoring.status_searches import read_search
from rmb_peer.inspection.answer import SHOWN_MAX, search
from rmb_peer.inspection.durable_messages import reason_text
from rmb_peer.inspection.search import in_order
from rmb_peer.inspection.sentences import moment_text
from rmb_peer.inspection.store_reader import StoreReader
from rmb_peer.inspection.wanted import SIMILAR_MAX
from rmb_peer.protocol.cancellation import REPLACED_TEXT
from rmb_peer.protocol.causes import OFFLINE
from rmb_peer.protocol.pb.durable_pb2 import Message, Record
from rmb_peer.queues import keys
from rmb_peer.queues.records.journal_chunks import Event, pack
from tests.support.processes import run_here
from tests.support.queue_scripts import on_queues

SUFFIX = "#0123456789abcdef"
NOW_S = int(time.time())
THEN_S = NOW_S - 3 * 86_400
THEN = moment_text(THEN_S, NOW_S)


class Site:
    """A gateway's Redis, which a test fills."""

    def __init__(self, redis):
        self.redis = redis
        self.number = 0

    def search(self, text, sites=None):
        return search(StoreReader(self.redis), text, sites)

    def queue(self, uid, key, reference=None, payload=b"x" * 9000, not_before_s=0, error=OFFLINE):
        self.number += 1
        message = Message(uid=uid, payload=payload, key=key.encode(), not_before_s=not_before_s)
        record = Record(message=message, reference=reference)
        name = str(MessageId(uid, "7", 1, self.number, THEN_S))
        self.redis.eval(on_queues("durable_add(unpack(ARGV))"), 0, name, record.SerializeToString(), NOW_S)
        self.redis.hset(durable_keys.STATE_PREFIX + "7", "error", error)

    def finish(self, uid, key, twin=7, at_s=THEN_S, ref=None, *, has_clear_key=True):
        names = {"key_hash": journal_hash(key.encode())} | ({"key": key} if has_clear_key else {})
        events = [
            ("taken", {"ref": ref, "cmd": "order", "dst": [twin]}),
            ("accepted", {"twin": twin, **names}),
            ("delivered", {"twin": twin, "awaited": True}),
            ("finished", {"source": str(twin)}),
        ]
        self.note(uid, events, at_s)

    def note(self, uid, events, at_s=THEN_S):
        for event in events:
            self.redis.xadd(keys.JOURNAL, {"c": pack([(at_s * 1000, uid, *event)])})


@pytest.fixture
def site(store_of_worker):
    with Redis.from_url(store_of_worker) as redis:
        redis.flushdb()
        redis.hset(keys.NAMES, mapping={"7": "lab", "8": "north"})
        yield Site(redis)
        redis.flushdb()


def request(uid, key, **more):
    fields = {"ver": 1, "ref": uid, "src": "8", "cmd": "order", "exp": 600, "dat": "eHh4" * 3000, "ret": "r"}
    return orjson.dumps({**fields, "now": NOW_S, "one_way": True, "key": key, **more})


@pytest.mark.parametrize("key", ["order-1", 'Müller "1"', "k" * 200])
def test_a_waiting_message_is_found_without_the_journal(site, key):
    site.queue("other", "other", payload=key.encode())
    site.queue("u", key + SUFFIX, "mine")
    for text in (key, key[:-1], "mine", "u"):
        (order,) = site.search(text).orders
        assert order.present.uid == "u"
        assert order.sentence.endswith(f" has waited here since {THEN}, because lab is offline")
    assert site.search(key[:-1]).headline.startswith(f"{key} has")
    assert (len(site.search(key, ["7"]).orders), site.search(key, ["8"]).orders) == (1, ())


def test_a_text_that_every_message_has_elsewhere_returns_no_records(site):
    site.queue("u", "k", payload=b"an order")
    assert not list(unfinished(site.redis.execute_command, lambda: [b"order"]))


def test_every_place_is_searched_without_the_journal(site):
    record = Record(message=Message(uid="sent", key=b"k-sent"))
    site.redis.set(f"{durable_keys.AWAITED_PREFIX}7 sent", record.SerializeToString())
    site.redis.zadd(durable_keys.AWAITED_DEADLINES, {"7 sent": NOW_S})
    site.redis.lpush("msgbus.order", request("listed", "k-listed"), *(request(str(n), "x") for n in range(150)))
    site.redis.set("msgbus.foreign", "k-")
    site.redis.sadd(keys.LEASES, lease := keys.lease_list("w1", "0", "order"))
    site.redis.lpush(lease, request("leased", "k-leased"))
    site.redis.set(keys.ALIVE_PREFIX + "w1", 1)
    letter = b'{"dst": "lab", "key": "k-dead"}'
    site.redis.xadd(keys.DEAD, {"kind": "request", "reason": "a bug", "uid": "dead", "raw": letter}, f"{THEN_S}000-0")
    expected = {
        "sent": "k-sent has reached lab, but is not reported as handled yet",
        "listed": "k-listed from north waits here for a worker of the command order",
        "leased": "k-leased from north is being handled here",
        "dead": f"k-dead for lab failed at {THEN}: a bug",
    }
    assert {order.sentence for order in site.search("k-").orders} == set(expected.values())
    for uid, sentence in expected.items():
        assert site.search(uid).headline == site.search(f"k-{uid}").headline == sentence
    parked = b"001:5:order" + request("parked", "k-leased" + SUFFIX)
    site.redis.zadd(keys.LATER, {parked: NOW_S + 600 + keys.PARKED_SPARE_S})
    assert site.search("k-leased").headline.endswith("earlier version ends; if that hangs, restart the worker w1")


def test_an_exact_key_beats_those_that_begin_with_it(site):
    site.finish("a", "order-47")
    for number in range(30):
        site.queue(f"u{number}", f"order-47{number}", payload=b"")
    answer = site.search("order-47")
    assert answer.headline == f"order-47 was handled by lab at {THEN}"
    assert answer.notes[0].startswith("Similar keys: order-47")
    assert site.search("order-4729").orders[0].present.uid == "u29"
    many = site.search("order")
    assert (len(many.orders) > SIMILAR_MAX, many.notes[0].startswith("More keys are similar.")) == (True, True)
    assert all(order.sentence.endswith("because lab is offline") for order in many.orders)


def test_a_number_finds_a_whole_word_of_a_key(site):
    for key in ("order-13", "order-113", "order-130"):
        site.finish(f"uid of {key}", key)
    assert [order.key for order in site.search("13").orders] == ["order-13"]


def test_versions_are_one_order_and_sites_are_not(site):
    site.finish("first", "k", has_clear_key=False)
    site.finish("second", "k" + SUFFIX, at_s=THEN_S + 60)
    (order,) = site.search("k").orders
    assert ([one.uid for one in order.messages], order.present.uid) == (["second", "first"], "second")
    site.finish("elsewhere", "k", twin=8)
    assert (site.search("k").headline, len(site.search("k").orders)) == ("Several messages match k", 2)


ARRIVED = ("queued", {"source": "8", "list": "msgbus.order", "key": "k", "not_before": NOW_S + 9000})
TO_LAB, TO_NORTH = (("accepted", {"twin": twin, "key": "k", "key_hash": journal_hash(b"k")}) for twin in (7, 8))
BUG_AT_NORTH = ("answered-error", {"source": "8", "code": 500, "text": "a bug"})
DONE_AT_LAB = ("finished", {"source": "7"})


def unsent(code, why):
    return [TO_LAB, ("not-sent", {"twin": 7, "code": code, "why": why})]


@pytest.mark.parametrize(
    ("events", "sentence"),
    [
        ([ARRIVED, ("reply-taken", {"err": 422})], "from north failed here at {} with error 422"),
        ([ARRIVED, ("reply-taken", {"err": 499})], "from north was cancelled here at {}"),
        (unsent(499, failure_text("cancelled", False)), "was cancelled at {}; it was not delivered"),
        (
            unsent(409, rejection_text(409, "order", replaces=True)),
            "was not changed at {}: lab has the earlier version, and the change came too late or has another command",
        ),
        ([TO_LAB, ("expired", {"twin": 7})], "for lab failed at {}: no answer in time; it may have run"),
        ([TO_LAB, ("delivered", {"twin": 7})], "reached lab at {}, but is not reported as handled yet"),
        ([ARRIVED, ("reply-taken", {"err": 1, "text": "a bug"})], "from north failed here at {} with error 1: a bug"),
        (
            [("arriving", {"source": "8", "key": "k"})],
            "from north began to arrive here at {}, but its file is not complete yet",
        ),
    ],
)
def test_the_sentence_says_how_it_has_ended(site, events, sentence):
    site.note("u", events)
    assert site.search("k").headline == f"k {sentence.format(THEN)}"


@pytest.mark.parametrize(
    ("event", "sentence"),
    [
        (BUG_AT_NORTH, "for north failed at {}: a bug"),
        (("delivered", {"twin": 8}), "reached north at {}, but is not reported as handled yet"),
    ],
)
def test_each_site_has_its_own_sentence(site, event, sentence):
    site.note("u", [TO_LAB, TO_NORTH, event, DONE_AT_LAB])
    sentences = {order.site: order.sentence for order in site.search("k").orders}
    assert sentences == {"lab": f"k was handled by lab at {THEN}", "north": f"k {sentence.format(THEN)}"}


@pytest.mark.parametrize("has_key", [True, False])
def test_the_page_shows_that_a_failed_message_was_handled_since(site, has_key):
    site.note("first", [TO_NORTH if has_key else ("accepted", {"twin": 8}), BUG_AT_NORTH])
    site.finish("second", "k", 8, THEN_S + 7 * 3600)
    if not has_key:
        site.redis.zadd(durable_keys.RETRIES, {"first second failed 8 order": 0})
    (order,) = read_search("first", StoreReader(site.redis))["orders"]
    assert "was handled by north" in order["sentence"]
    assert [one["uid"] for one in order["messages"]] == ["second", "first"]
    assert order["messages"][1]["steps"][0]["when"].startswith(time.strftime("%Y-%m-%d %H:%M", time.localtime(THEN_S)))


REPLACED = unsent(499, failure_text(REPLACED_TEXT, False))
WITHDRAWN = unsent(499, failure_text("cancelled", False))
HANDLED = [TO_LAB, DONE_AT_LAB]


@pytest.mark.parametrize(
    ("first", "last", "remark"),
    [
        (HANDLED, WITHDRAWN, "was handled by lab at {}"),
        (HANDLED, [TO_LAB, ("expired", {"twin": 7})], "was handled by lab at {}"),
        (HANDLED, [TO_LAB], "was handled by lab at {}"),
        (HANDLED, [TO_LAB, ("delivered", {"twin": 7})], "was handled by lab at {}"),
        ([TO_LAB, TO_NORTH, BUG_AT_NORTH, DONE_AT_LAB], [TO_LAB, TO_NORTH], "was handled by lab at {}"),
        ([ARRIVED, ("reply-taken", {})], [ARRIVED], "was handled here at {}"),
        ([TO_LAB, ("cancelled", {"twin": 7})], WITHDRAWN, "may have run"),
        ([ARRIVED, ("reply-taken", {"err": 422})], [ARRIVED], ""),
        (REPLACED, WITHDRAWN, ""),
        (HANDLED, HANDLED, ""),
    ],
)
def test_the_latest_version_does_not_hide_one_that_has_run(site, first, last, remark):
    site.note("first", first)
    site.note("last", last, THEN_S + 120)
    (order,) = (one for one in site.search("k").orders if one.site == "lab" or ARRIVED in first)
    assert order.sentence.partition("; an earlier version ")[2] == remark.format(THEN)


def test_a_replaced_version_is_not_called_a_failure_to_send(site):
    site.note("u", REPLACED)
    (order,) = site.search("u").orders
    assert order.present.steps[-1].text == "withdrawn"
    assert order.present.summary.startswith("withdrawn (twin 7): replaced")


@pytest.mark.parametrize("more", [{"not_before_s": NOW_S + 9000}, {"error": f"ordering key 'files': {OFFLINE}"}])
def test_a_message_that_has_not_left_says_why(site, more):
    site.queue("u", "k", **more)
    assert site.search("k").headline == f"k has waited here since {THEN}, because lab is offline"
    assert "ordering key" not in site.search("k").orders[0].present.summary + reason_text(more.get("error"))


async def test_one_member_of_a_group_does_not_hide_another(site, store_of_worker):
    await asyncio.to_thread(site.queue, "u", "k")
    await asyncio.to_thread(site.note, "u", [TO_LAB, TO_NORTH, BUG_AT_NORTH])
    await asyncio.to_thread(site.finish, "resent", "k", 8, THEN_S + 60)
    ended = await run_here(main, "where", "k", "--redis", store_of_worker)
    shown = ended.out.decode()
    assert (ended.code, "because lab is offline" in shown, "was handled by north" in shown) == (3, True, True)


def test_a_common_ref_gives_the_newest(site):
    for number in range(50):
        site.finish(f"u{number}", f"k{number}", at_s=THEN_S + number, ref="mine")
    assert [order.key for order in site.search("mine").orders] == [f"k{49 - back}" for back in range(SHOWN_MAX)]


def test_nothing_found_says_how_far_back_it_has_looked(site):
    assert "The journal is empty" in site.search("\udcff").notes[0]
    site.redis.xadd(keys.JOURNAL, {"c": b"damaged"}, f"{THEN_S}000-0")
    assert site.search("k").notes[0].endswith(f"since {THEN}.")
    assert "beginning" in site.search("k").notes[1]
    assert (len(moment_text(NOW_S, NOW_S)), len(THEN)) == (len("14:02"), len("14:02 on 2027-01-09"))


async def test_the_command_begins_with_the_sentence(site, store_of_worker):
    await asyncio.to_thread(site.finish, "u", "order-1\x1b[2J")
    for text, code in (("order-1\x1b[2J", 0), ("order-", 4)):
        ended = await run_here(main, "where", text, "--redis", store_of_worker)
        first = ended.out.decode().splitlines()[0]
        assert (ended.code, first) == (code, f"order-1\\x1b[2J was handled by lab at {THEN}")
        assert b"\x1b" not in ended.out


def test_order_and_repeats() -> None:
    """Events of one millisecond stay as they were noted; one that was written twice is shown once."""
    taken, sealed, resumed = (Event(at, "u", code) for at, code in ((1, "taken"), (1, "sealed"), (0, "resumed")))
    assert in_order([resumed, sealed, sealed, taken]) == [resumed, taken, sealed]
