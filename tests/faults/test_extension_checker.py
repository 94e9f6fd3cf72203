"""The checker for durable messages, streams, cancellation and connections finds each fault, and only that one."""

import asyncio
import base64

import pytest

from tests.faults.connection_traffic import receive
from tests.faults.extension_checker import (
    CANCELLED,
    CLEAN,
    DURABLE,
    ERROR,
    FILE,
    PART,
    RESET,
    RESPONSE,
    STREAM,
    Connection,
    Entry,
    History,
    Sent,
    Transfer,
    check,
)
from tests.faults.extension_traffic import file_of, filed_key, part_of, read_entry
from tests.faults.programs_side import payload_of

ACCEPTED, DELIVERED, REPEAT = Entry("accepted"), Entry("delivered"), Entry("delivered", duplicate=True)
FIRST, SECOND, END, FAILED, STOPPED = (
    Entry(PART, 0),
    Entry(PART, 1),
    Entry(RESPONSE),
    Entry(ERROR, 502),
    Entry(ERROR, 499),
)
RECEIPTS = ("accepted", "delivered")


def good() -> History:
    sent = {
        "a": Sent(DURABLE, "a", RECEIPTS, entries=[ACCEPTED, DELIVERED]),
        "b": Sent(DURABLE, "b"),
        "a again": Sent(DURABLE, "a", RECEIPTS, entries=[ACCEPTED, REPEAT]),
        "whole": Sent(STREAM, "whole", parts=2, entries=[FIRST, SECOND, END]),
        "broken": Sent(STREAM, "broken", parts=2, entries=[FIRST, FAILED]),
        "late": Sent(CANCELLED, "late", entries=[END]),
        "queued": Sent(CANCELLED, "queued", served=False, entries=[STOPPED]),
    }
    return History(sent, ["a", "b"])


def test_a_good_history() -> None:
    findings = check([good()])
    assert findings.violations == {}
    assert [findings.counts[name] for name in ("stream: parts", "stream: error 502", "durable: repeated key")] == [
        3,
        1,
        1,
    ]


@pytest.mark.parametrize(
    ("delivered", "rule", "key"),
    [("a", "never delivered", "b"), ("aba", "delivered twice", "a"), ("ba", "out of order", "a"),
     ("abx", "damaged or unknown message", "x")],
)  # fmt: skip
def test_a_wrong_delivery_is_found(delivered: str, rule: str, key: str) -> None:
    findings = check([History(good().sent, list(delivered))])
    assert findings.violations == {f"durable: {rule}": [key]}
    assert findings.outstanding == (rule == "never delivered")


@pytest.mark.parametrize(
    ("reference", "entries", "rule"),
    [
        ("a", [ACCEPTED], "durable: no outcome"),
        ("a", [ACCEPTED, FAILED], "durable: failed"),
        ("a", [DELIVERED, ACCEPTED], "durable: receipts missing, repeated or out of order"),
        ("a", [ACCEPTED, DELIVERED, DELIVERED], "durable: receipts missing, repeated or out of order"),
        ("b", [END], "durable: receipts missing, repeated or out of order"),
        ("a", [ACCEPTED, REPEAT], "durable: wrong `duplicate`"),
        ("a again", [ACCEPTED, DELIVERED], "durable: wrong `duplicate`"),
        ("whole", [FIRST, SECOND], "stream: no outcome"),
        ("whole", [FIRST, END], "stream: truncated without an error"),
        ("whole", [SECOND, FAILED], "stream: parts missing, repeated or out of order"),
        ("whole", [FIRST, FIRST, SECOND, END], "stream: parts missing, repeated or out of order"),
        ("whole", [SECOND, FIRST, END], "stream: parts missing, repeated or out of order"),
        ("whole", [FIRST, Entry(PART, 1, run="other"), END], "stream: parts of two runs"),
        ("whole", [FIRST, Entry(PART, 1, intact=False), END], "stream: damaged payload"),
        ("whole", [FIRST, FAILED, SECOND], "stream: part after the end"),
        ("whole", [FIRST, SECOND, END, FAILED], "stream: second outcome"),
        ("whole", [FIRST, STOPPED], "stream: cancelled without a cancellation"),
        ("late", [], "cancelled: no outcome"),
        ("late", [STOPPED, END], "cancelled: second outcome"),
        ("queued", [Entry(ERROR, 504)], "cancelled: cancellation had no effect"),
    ],
)
def test_wrong_entries_are_found(reference: str, entries: list[Entry], rule: str) -> None:
    history = good()
    history.sent[reference].entries = entries
    assert check([history]).violations == {rule: [reference]}


def test_an_entry_for_no_request_is_found() -> None:
    assert check([History(unknown=["x"])]).violations == {"entry for an unknown request": ["x"]}


def test_the_payload_of_another_part_is_noticed() -> None:
    fields = {"err": None, "more": True, "dat": base64.b64encode(b"run " + part_of("A:1", 3))}
    assert read_entry("A:1", fields | {"part": 3}) == Entry(PART, 3, run="run")
    assert not read_entry("A:1", fields | {"part": 4}).intact
    assert not read_entry("A:1", fields | {"more": False}).intact


WHOLE, CUT, UNSEEN = Transfer(9, 9, ending=CLEAN), Transfer(9, 4, ending=RESET), Transfer(9)
RECOVERED = Connection(WHOLE, WHOLE, accepted=1, is_late=True)


@pytest.mark.parametrize(
    ("connection", "rule"),
    [
        (Connection(WHOLE, WHOLE, 1), None),
        (Connection(WHOLE, CUT, 1), None),
        (Connection(UNSEEN, Transfer(9, ending=RESET)), None),
        (Connection(WHOLE, WHOLE, 2), "opened twice"),
        (Connection(Transfer(9, 9, False, CLEAN), WHOLE, 1), "bytes that were not sent"),
        (Connection(CUT, Transfer(9, 4, False, RESET), 1), "bytes that were not sent"),
        (Connection(Transfer(9, 8, ending=CLEAN), CUT, 1), "truncated without a reset"),
        (Connection(WHOLE, Transfer(9, 8, ending=CLEAN), 1), "truncated without a reset"),
        (Connection(UNSEEN, Transfer(0, ending=CLEAN)), "truncated without a reset"),
        (Connection(UNSEEN, CUT, 1), "no outcome"),
        (Connection(UNSEEN, UNSEEN), "no outcome"),
    ],
)
def test_connections_are_judged(connection: Connection, rule: str | None) -> None:
    findings = check([History(connections={"a": connection, "last": RECOVERED})])
    assert findings.violations == ({f"connection: {rule}": ["a"]} if rule else {})
    assert findings.outstanding == (rule == "no outcome")


def test_a_connection_must_complete_after_the_faults() -> None:
    history = History(connections={"a": Connection(WHOLE, WHOLE, 1), "b": Connection(WHOLE, CUT, 1, is_late=True)})
    assert check([history]).violations == {"connection: none completed after the faults": ["b"]}


@pytest.mark.parametrize(("data", "is_prefix"), [(b"ab", True), (b"abc", True), (b"ac", False), (b"abcc", False)])
async def test_other_bytes_than_those_sent_are_noticed(data: bytes, is_prefix: bool) -> None:
    reader, transfer = asyncio.StreamReader(), Transfer(3)
    reader.feed_data(data)
    reader.feed_eof()
    await receive(reader, b"abc", transfer)
    assert transfer == Transfer(3, len(data), is_prefix, CLEAN)


@pytest.mark.parametrize(
    ("delivered", "rules"),
    [
        (["f"], []),
        ([], ["never delivered"]),
        (["f", "f"], ["delivered twice"]),
        (["f", ""], ["damaged or unknown message"]),
    ],
)
def test_files_are_judged_in_their_own_order(delivered: list[str], rules: list[str]) -> None:
    history = good()
    history.sent, history.delivered_files = {"f": Sent(FILE, "f")} | history.sent, delivered
    assert list(check([history]).violations) == [f"file: {rule}" for rule in rules]


def test_a_missing_or_damaged_file_has_no_key(tmp_path) -> None:
    path, request = tmp_path / "file", {"dat": base64.b64encode(payload_of("A:1"))}
    assert filed_key(request) == filed_key(request := request | {"file": {"path": str(path)}}) == ""
    for extra, key in (b"!", ""), (b"", "A:1"):
        path.write_bytes(file_of("A:1") + extra)
        assert filed_key(request) == key
