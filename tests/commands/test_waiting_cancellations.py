"""`dead retry` leaves a message whose cancellation the gateway has not processed yet."""

import json

import pytest
from redis import Redis

from rmb_peer.cli import main
from rmb_peer.queues import keys
from rmb_peer.queues.codec.durable_fields import KEY_BYTES_MAX
from rmb_peer.queues.received.search import STEP_ENTRIES

UID = "00000000-0000-8000-8000-000000000001"
OTHER_UID = "00000000-0000-8000-8000-000000000002"
SUFFIX = "#cc539312ef5bbf7c"
BATCH = f"{keys.TAKING_CANCELLATIONS}:batch"

PLAIN = {"key": "visit", "dst": "north"}
IN_ORDER = {"cancel": "visit", "dst": "north"}
SUPERSEDING = {"dst": "north", "cmd": "remind", "json": 1, "keep": 60, "key": "visit", "one_way": {"supersede": True}}
REPLACEMENT = {"accepted": OTHER_UID, "key": "visit", "dst": [7], "cmd": "remind"}


@pytest.fixture
def redis(store_of_worker):
    with Redis.from_url(store_of_worker) as redis:
        redis.flushall()
        redis.hset(keys.NAMES, 7, "north")
        yield redis


@pytest.fixture
def is_held_back(redis, store_of_worker, capsys):
    def retry(**fields):
        """Retry a letter with these fields, and one without a key. Return whether the first has stayed."""
        letter = {"kind": "request", "reason": "no", "group": keys.DEAD_DURABLE, "ending": "failed"}
        request = {"dst": [7], "cmd": "remind", "json": 0}
        entry = redis.xadd(keys.DEAD, letter | {"uid": UID, "raw": json.dumps(request | fields)})
        redis.xadd(keys.DEAD, letter | {"raw": json.dumps(request)})
        assert main(["dead", "retry", "--all", "--redis", store_of_worker]) == 0
        has_stayed = f"{entry.decode()} was not retried: a cancellation" in capsys.readouterr().err
        if has_stayed:
            assert main(["dead", "retry", entry.decode(), "--redis", store_of_worker]) == 0
            assert "was not retried: a cancellation" in capsys.readouterr().err
        assert [left for left, _ in redis.xrange(keys.DEAD)] == [entry] * has_stayed
        return has_stayed

    return retry


def push(redis, place, *entries):
    for raw in map(json.dumps, entries):
        if place == keys.OUTBOX:
            redis.xadd(keys.OUTBOX, {"q": raw})
        elif place == keys.OUTBOX_LARGE_PREFIX:
            redis.lpush(place + redis.xadd(keys.OUTBOX, {"Q": len(raw)}).decode(), raw)
        else:
            redis.lpush(place, raw)


@pytest.mark.parametrize("key", ["visit", f"visit{SUFFIX}"])
@pytest.mark.parametrize(
    ("place", "entry"),
    [(place, PLAIN) for place in (keys.CANCELLATIONS, keys.TAKING_CANCELLATIONS, BATCH)]
    + [
        (place, entry)
        for place in (keys.LOCAL_REQUESTS, keys.TAKING_REQUESTS, keys.OUTBOX, keys.OUTBOX_LARGE_PREFIX)
        for entry in (IN_ORDER, SUPERSEDING)
    ],
)
def test_a_cancellation_is_found_all_along_its_way(redis, is_held_back, place, entry, key):
    push(redis, place, entry, "malformed")
    assert is_held_back(former_key=key)


def test_a_cancellation_is_found_in_a_long_list(redis, is_held_back):
    redis.lpush(keys.CANCELLATIONS, json.dumps(PLAIN), *[json.dumps({"accepted": OTHER_UID})] * STEP_ENTRIES)
    assert is_held_back(key="visit")


@pytest.mark.parametrize(
    ("entries", "letter", "expected"),
    [
        ([{"uid": UID}], {}, False),  # once processed, it would leave the letter too
        ([{"uid": OTHER_UID}], {"key": "visit"}, False),
        ([{"accepted": UID}], {"key": "visit"}, False),
        ([PLAIN, {"accepted": UID}], {"key": "visit"}, False),
        ([PLAIN, {"accepted": UID}, PLAIN], {"key": "visit"}, True),
        ([PLAIN], {"key": "visit-2"}, False),
        ([PLAIN], {"key": "visit", "dst": ["north"]}, True),
        ([PLAIN], {"key": "visit", "dst": [8]}, False),
        ([PLAIN | {"dst": "south"}], {"key": "visit"}, False),
        ([PLAIN | {"dst": "south"}], {"key": "visit", "dst": [8]}, True),
        ([PLAIN | {"exact": True}], {"key": "visit"}, True),
        ([PLAIN | {"exact": True}], {"key": f"visit{SUFFIX}"}, False),
        ([PLAIN | {"exact": True, "key": f"visit{SUFFIX}"}], {"key": f"visit{SUFFIX}"}, True),
        ([PLAIN | {"key": f"visit{SUFFIX}"}], {"key": f"visit{SUFFIX}{SUFFIX}"}, True),
        ([PLAIN | {"key": "k" * KEY_BYTES_MAX}], {"key": "k" * (KEY_BYTES_MAX - len(SUFFIX)) + SUFFIX}, True),
        ([REPLACEMENT], {"key": "visit"}, True),
        ([REPLACEMENT], {"former_key": "visit"}, False),
        ([REPLACEMENT], {"key": "visit", "cmd": "pay"}, False),
    ],
)
def test_only_the_named_message_stays(redis, is_held_back, entries, letter, expected):
    push(redis, keys.CANCELLATIONS, *entries)
    assert is_held_back(**letter) == expected


@pytest.mark.parametrize(
    ("entry", "expected"),
    [
        (IN_ORDER | {"dst": "@shops"}, True),
        (IN_ORDER | {"dst": [8, 7]}, True),
        (IN_ORDER | {"dst": 8}, False),
        (SUPERSEDING | {"one_way": True}, False),
        (SUPERSEDING | {"keep": "invalid"}, False),
    ],
)
def test_only_a_valid_request_for_its_site_holds_a_message_back(redis, is_held_back, entry, expected):
    push(redis, keys.LOCAL_REQUESTS, entry)
    assert is_held_back(key="visit") == expected


def test_a_key_of_another_type_holds_nothing_back(redis, is_held_back):
    redis.set(keys.CANCELLATIONS, "text")
    assert not is_held_back(key="visit")
