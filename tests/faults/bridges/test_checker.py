"""The checker finds each kind of violation, and accepts what a bridge may do."""

import ast
import sys
from dataclasses import replace
from pathlib import Path

import pytest

from tests.faults.bridges import checker
from tests.faults.bridges.checker import BucketChecker, Message, Status, StreamChecker

HEALTHY, UNHEALTHY = Status(), Status("the target is full")
HEADERS = b"NATS/1.0\r\nTrace: 1\r\nTrace: 2\r\nNats-Msg-Id: own\r\n\r\n"
BRIDGED = (
    b"NATS/1.0\r\nNats-Msg-Id: bridge\r\nTrace: 1\r\nTrace: 2\r\nX-Rhio-Original-Nats-Msg-Id: own\r\n"
    b"X-Rhio-Signature: 00\r\n\r\n"
)


def stored(*serials, headers=BRIDGED):
    return [Message(at, b"s.a.%d" % serial, headers, f"digest {serial}") for at, serial in enumerate(serials, 1)]


def origin(*serials):
    return stored(*serials, headers=HEADERS)


def stream_checker():
    return StreamChecker("S", published={one.serial: one for one in origin(*range(1, 10))})


def bucket_checker():
    return BucketChecker("b", published={("k", "old"), ("k", "new"), ("other", "x")})


def kinds(checking):
    return [one.kind for one in checking.violations]


def verdict(checking, at_origin, at_target, status=HEALTHY):
    checking.sample(0, status, at_origin, at_target)
    checking.finish(0, status)
    return kinds(checking)


def watch(checking, seconds, status, at_origin, at_target):
    for now_s in seconds:
        checking.sample(now_s, status, at_origin, at_target)
    return kinds(checking)


@pytest.mark.parametrize(
    ("target", "expected"),
    [
        ((1, 2, 3), []),
        ((1, 2), ["loss"]),
        ((1, 3), ["loss"]),
        ((1, 2, 2, 3), ["duplicate"]),
        ((1, 2, 3, 1), ["duplicate"]),
        ((1, 3, 2), ["order"]),
        ((1, 2, 3, 77), ["changed content"]),
    ],
)
def test_messages_arrive_once_and_in_order(target, expected):
    assert verdict(stream_checker(), origin(1, 2, 3), stored(*target)) == expected


@pytest.mark.parametrize(
    ("undone", "target", "expected"), [(2, (1, 3, 2), []), (1, (1, 3, 2), ["order"]), (2, (1, 2, 3, 2), ["duplicate"])]
)
def test_a_skipped_message_may_be_late_only_if_a_restore_undid_its_skip(undone, target, expected):
    checking = replace(stream_checker(), skipped={2: "too large"}, undone_skips={undone})
    assert verdict(checking, origin(1, 2, 3), stored(*target)) == expected


@pytest.mark.parametrize(
    "change",
    [
        {"payload_digest": "other"},
        {"subject": b"s.b.1"},
        {"header_block": b""},
        {"header_block": BRIDGED.replace(b"Trace: 2\r\n", b"")},
        {"header_block": BRIDGED.replace(b"Trace: 1\r\nTrace: 2", b"Trace: 2\r\nTrace: 1")},
        {"header_block": BRIDGED.replace(b"own", b"\xc3\xb6wn")},
    ],
)
def test_a_changed_message(change):
    assert verdict(stream_checker(), origin(1), [replace(stored(1)[0], **change)]) == ["changed content"]


@pytest.mark.parametrize("target", [(1, 2, 3, 4), (1, 4)])
def test_the_target_may_keep_or_lack_what_the_origin_lost(target):
    assert verdict(stream_checker(), origin(1, 4), stored(*target)) == []


def test_a_duplicate_counts_once_even_if_the_target_is_recreated_later():
    checking = stream_checker()
    watch(checking, range(3), HEALTHY, origin(1), stored(1, 1))
    assert verdict(checking, origin(1), stored(1)) == ["duplicate"]


@pytest.mark.parametrize(
    ("skipped", "expected"), [(((2, "too large"),), []), (((3, "too large"),), ["loss"]), ((), ["loss"])]
)
def test_a_skip_must_be_reported_with_its_sequence(skipped, expected):
    assert verdict(stream_checker(), origin(4, 5, 6), stored(4, 6), Status("", skipped, 1)) == expected


@pytest.mark.parametrize(("total", "expected"), [(1, ["loss"]), (2, [])])
def test_a_sequence_that_is_used_again_needs_a_new_report(total, expected):
    checking, report = stream_checker(), ((2, "too large"),)
    checking.sample(0, Status("", report, 1), origin(1, 2), stored(1))
    assert verdict(checking, origin(1, 3), stored(1), Status("", report, total)) == expected


def test_healthy_while_behind():
    checking = stream_checker()
    assert watch(checking, range(36), HEALTHY, origin(1, 2), stored(1)) == []
    assert watch(checking, range(36, 50), HEALTHY, origin(1, 2), stored(1)) == ["healthy while behind"]


def test_later_messages_do_not_hide_a_gap():
    checking = stream_checker()
    for last in range(3, 10):
        checking.sample(last * 10, HEALTHY, origin(*range(1, last + 1)), stored(*range(2, last + 1)))
    assert kinds(checking) == ["healthy while behind"]


def test_a_target_that_keeps_up_with_a_short_delay():
    checking = stream_checker()
    for last in range(1, 10):
        checking.sample(last * 10, HEALTHY, origin(*range(1, last + 1)), stored(*range(1, last)))
    assert (kinds(checking), checking.overdue_samples) == ([], 0)


def test_an_error_must_stay_until_the_target_has_nearly_caught_up():
    checking = stream_checker()
    assert watch(checking, range(60), UNHEALTHY, origin(1), []) == []
    assert checking.overdue_samples == 29
    assert watch(checking, range(60, 66), HEALTHY, origin(1), []) == []
    assert watch(checking, [66], HEALTHY, origin(1), []) == ["healthy while behind"]


def test_an_error_must_clear_after_the_faults():
    assert verdict(stream_checker(), origin(1), stored(1), UNHEALTHY) == ["stays unhealthy"]


@pytest.mark.parametrize(
    ("target", "expected"),
    [
        ({"k": "new"}, []),
        ({}, ["loss"]),
        ({"k": "old"}, ["loss"]),
        ({"k": "new", "other": "x"}, ["loss"]),
        ({"k": "x"}, ["changed content", "loss"]),
    ],
)
def test_a_bucket_ends_up_equal(target, expected):
    assert verdict(bucket_checker(), {"k": "new"}, target) == expected


@pytest.mark.parametrize(("key", "expected"), [("k", []), ("other", ["loss"])])
def test_an_object_that_is_left_out_must_be_named(key, expected):
    assert verdict(bucket_checker(), {"k": "new"}, {}, Status("", ((key, "unsafe key"),), 1)) == expected


@pytest.mark.parametrize(("status", "expected"), [(HEALTHY, ["healthy while behind"]), (UNHEALTHY, [])])
def test_an_object_stays_outdated_while_the_origin_keeps_changing(status, expected):
    checking = bucket_checker()
    for now_s in range(40):
        checking.sample(now_s, status, {"k": f"version {now_s}"}, {"k": "old"})
    assert kinds(checking) == expected


def test_the_checker_imports_only_the_standard_library():
    nodes = list(ast.walk(ast.parse(Path(checker.__file__).read_text())))
    modules = [node.module for node in nodes if isinstance(node, ast.ImportFrom)]
    modules += [alias.name for node in nodes if isinstance(node, ast.Import) for alias in node.names]
    assert {name.partition(".")[0] for name in modules} <= sys.stdlib_module_names
