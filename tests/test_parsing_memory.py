"""Decoding a message from another party takes at most four times its size plus 20 MiB (docs/protocol/limits.md)."""

import importlib
import os
import pkgutil
import sys
from pathlib import Path

import pytest
from google.protobuf import descriptor_pool
from google.protobuf.descriptor import FieldDescriptor
from nacl.signing import SigningKey

from rmb_peer.bridges.core import object_requests as objects
from rmb_peer.bridges.core import packed_records, records, requests
from rmb_peer.bridges.core.compressed_pieces import packed
from rmb_peer.bridges.core.signatures import Signing, sign
from rmb_peer.direct.core.addresses import ADDRESSES_MAX
from rmb_peer.durable import wire as durable
from rmb_peer.gossip.bundles import BUNDLE_BYTES_MAX
from rmb_peer.gossip.core.publication import BATCH_COUNT_MAX
from rmb_peer.protocol import pb
from rmb_peer.protocol.large_fields import head_of
from rmb_peer.protocol.link.link import FRAME_MESSAGES_MAX, RUNS_MAX
from rmb_peer.protocol.pb import (
    bridge_pb2,
    direct_pb2,
    durable_pb2,
    envelope_pb2,
    gossip_pb2,
    link_pb2,
    paxos_pb2,
    stream_pb2,
)
from rmb_peer.px.core.acceptor import AHEAD_MAX
from rmb_peer.px.core.clients import CLIENTS_MAX, RECEIPTS_MAX
from rmb_peer.px.core.entries import MESSAGE_OVERHEAD_BYTES, SUBMISSION_OVERHEAD_BYTES
from rmb_peer.px.core.submissions import BATCH_MAX, WAITING_BYTES_MAX
from rmb_peer.streaming.core.limits import WINDOW_PARTS
from tests.support.decoders import AUTHOR, DECODERS, accepts
from tests.support.forks import fork, running_server
from tests.support.processes import environment

MIB = 2**20
FLOOD_BYTES = 15 * MIB
UNCOUNTED_BYTES = 64 * 1024
PX_DATA_BYTES_MAX = 96 * MIB
"""The bound for a px member that fills the whole limit of a message with tiny client messages, as no member does."""

STORED_ONLY = {"rmb.Backlog.destinations", "rmb.px.Block.records", "rmb.px.Checkpoint.accepted"}
"""Repeated fields that a program reads only from its own Redis or disk."""

ENTRIES = {"rmb.px.Accept.entries", "rmb.px.Chosen.entries", "rmb.px.Report.entry"}
"""The fields of type `bytes` that hold a px `Entry`."""

type_named = descriptor_pool.Default().FindMessageTypeByName


def paths(message, before=()):
    """Yield the path to every field that can be reached from a message type."""
    for field in message.fields:
        yield (*before, field)
        inner = paxos_pb2.Entry.DESCRIPTOR if field.full_name in ENTRIES else field.message_type
        if inner is not None and field not in before:
            yield from paths(inner, (*before, field))


def test_every_repeated_field_has_a_measured_decoder():
    messages = []
    for module in pkgutil.iter_modules(pb.__path__):
        messages += importlib.import_module(f"{pb.__name__}.{module.name}").DESCRIPTOR.message_types_by_name.values()

    def repeated(roots):
        return {path[-1].full_name for root in roots for path in paths(root) if path[-1].is_repeated}

    assert repeated(messages) - repeated(map(type_named, DECODERS)) == STORED_ONLY
    assert LEGAL.keys() == DECODERS.keys()


@pytest.fixture(scope="module")
def decoders():
    """A fork server, because the imports of `tests.support.decoders` cost more than most measurements."""
    if sys.platform != "linux":
        pytest.skip("the fork server needs Linux")
    with running_server(sys.executable, environment()) as server:
        yield server


def printed_by(decoders, words, folder):
    """Run `tests.support.decoders` in `folder`, and return its output. It must succeed, and report no error."""
    out, err = folder / "stdout", folder / "stderr"
    with Path(os.devnull).open() as stdin, out.open("w") as stdout, err.open("w") as stderr:
        files = [file.fileno() for file in (stdin, stdout, stderr)]
        pid = fork(decoders, ["-m", "tests.support.decoders", *words], files, environment(), folder)
    _, status = os.waitpid(pid, 0)
    assert (status, err.read_text()) == (0, "")
    return out.read_text()


def measured(decoders, kind, inputs, folder):
    """Check the memory for each of the named `inputs`, and return the names of those that were accepted."""
    sizes = {}
    for name, data in inputs:
        sizes[name] = (folder / name).write_bytes(data if isinstance(data, bytes) else data.SerializeToString())
    lines = printed_by(decoders, [kind, *sizes], folder).splitlines()
    for name in sizes:
        (folder / name).unlink()
    results = dict(zip(sizes, (tuple(map(int, line.split())) for line in lines), strict=True))
    for name, (grown, _) in results.items():
        print(f"{kind} {name}: {sizes[name] / MIB:.2f} MiB took {grown / MIB:.1f} MiB")
    bounds = {
        name: PX_DATA_BYTES_MAX if name.endswith("-messages-data") else 4 * sizes[name] + 20 * MIB for name in sizes
    }
    assert not {name: grown // MIB for name, (grown, _) in results.items() if grown > bounds[name]}
    return [name for name, (_, is_accepted) in results.items() if is_accepted]


# --- limits that also apply to small messages -------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("kind", "message"),
    [
        ("rmb.Envelope", envelope_pb2.Envelope(relays=[""] * 1025)),
        ("rmb.StreamFrame", stream_pb2.StreamFrame(parts={"parts": [{}] * 2049})),
        ("rmb.gossip.Bundle", gossip_pb2.Bundle(messages=[b""] * 4097)),
    ],
    ids=["relays", "parts", "bundle"],
)
def test_too_many_items_are_rejected_before_they_are_walked(kind, message):
    assert not accepts(kind, message.SerializeToString())


# --- hostile input ----------------------------------------------------------------------------------------------------


def item_of(field):
    """Return one occurrence of a field, with the least bytes for which Python needs a new object."""
    if field.full_name in ENTRIES:
        content = paxos_pb2.Entry(batch={}).SerializeToString()
    else:
        content = b"" if field.type == FieldDescriptor.TYPE_MESSAGE else b"ab"
    return head_of(field.number, len(content)) + content


def within(path, content):
    heads = b""
    for field in reversed(path):
        heads = head_of(field.number, len(heads) + len(content)) + heads
    return heads + content


def repeated_paths(kind):
    return {"-".join(field.name for field in path): path for path in paths(type_named(kind)) if path[-1].is_repeated}


def floods(kind):
    """Yield messages of the largest size, and of the largest size that is not counted, that repeat a few bytes."""
    patterns = {name: (path[:-1], item_of(path[-1])) for name, path in repeated_paths(kind).items()}
    singular = [field for field in type_named(kind).fields if field.message_type and not field.is_repeated]
    patterns["unknown"] = (), b"\xf8\x07\x00\x08\x00"
    patterns["groups"] = (), b"\x7b\x7c"
    if singular:
        patterns["singular"] = (), b"".join(map(item_of, singular))
    for name, (path, item) in patterns.items():
        for size_bytes in (UNCOUNTED_BYTES - 32, FLOOD_BYTES):
            yield f"{name}-{size_bytes}", within(path, item * (size_bytes // len(item)))


def at_the_limits(kind):
    """Yield messages that repeat one field as often as the parser allows."""
    parser = DECODERS[kind][1]()
    for name, path in repeated_paths(kind).items():
        short_name = ".".join(path[-1].full_name.split(".")[-2:])
        count = parser.items_max.get(short_name, parser.fields_max - len(path))
        yield name, within(path[:-1], item_of(path[-1]) * count)


@pytest.mark.ci_rows("rmb.gossip.Publication-at_the_limits")
@pytest.mark.slow
@pytest.mark.parametrize("inputs", [floods, at_the_limits])
@pytest.mark.parametrize("kind", DECODERS)
def test_hostile_input_takes_little_memory(kind, inputs, decoders, tmp_path):
    measured(decoders, kind, inputs(kind), tmp_path)


def answer_of(count, headers=(), payload=b"", *, is_packed):
    origin, signing = records.Origin("net", AUTHOR, "S", 7), Signing.BATCH if is_packed else Signing.EACH
    content = records.encode(records.Record(*origin, 0, 0, "a", headers, payload))
    start, end = content[: records.PLACE_AT], content[records.PLACE_AT + records.PLACE.size :]
    encoded = [start + records.PLACE.pack(number, number) + end for number in range(1, count + 1)]
    signed = list(zip(encoded, sign(SigningKey(bytes(32)), encoded, signing), strict=True))
    if not is_packed:
        return requests.Reply("S", 7, records=signed).to_bytes()
    return requests.Reply("S", 7, packed=packed_records.pack(origin, signed, signing, may_compress=False)).to_bytes()


@pytest.mark.release
def test_millions_of_headers_in_the_records_of_a_response_are_rejected(decoders, tmp_path):
    headers = ((b"", b""),) * 16_000
    inputs = [(f"packed-{is_packed}", answer_of(200, headers, is_packed=is_packed)) for is_packed in (False, True)]
    assert measured(decoders, "rmb.MessagesAnswer", inputs, tmp_path) == []


@pytest.mark.slow
def test_fields_are_counted_after_decompression(decoders, tmp_path):
    compressed = packed(b"\x0a\x00" * (FLOOD_BYTES // 2))
    padded = compressed + head_of(15, FLOOD_BYTES) + bytes(FLOOD_BYTES)  # the bound is for the decompressed size
    assert measured(decoders, "rmb.BytesAnswer", [("compressed", padded)], tmp_path) == []


# --- the largest legal input ------------------------------------------------------------------------------------------


def envelopes():
    for size_bytes in (0, FLOOD_BYTES):
        yield envelope_pb2.Envelope(uid="u", request={}, plain=bytes(size_bytes), relays=["relay.example"] * 1024)


def frames():
    outcome = {"ending": link_pb2.REFUSED, "code": 1, "reason": "r" * 512, "retry_after_ms": 1}
    yield link_pb2.Frame(
        first=1,
        envelopes=[bytes(1024)] * FRAME_MESSAGES_MAX,
        outcomes=[{"first": number + 1, **outcome} for number in range(RUNS_MAX)],
        bodies=[{"number": number + 1, "keep_bytes": 9} for number in range(FRAME_MESSAGES_MAX)],
    )
    yield link_pb2.Frame(first=1, envelopes=[bytes(FLOOD_BYTES)])


def stream_frames():
    part = {"payload": bytes(100), "schema": "s", "traceparent": "t", "more": True, "error": {"code": 1, "text": "e"}}
    yield stream_pb2.StreamFrame(parts={"parts": [part] * (WINDOW_PARTS + 1)})
    yield stream_pb2.StreamFrame(parts={"parts": [{"payload": bytes(4 * MIB)}]})


def batches():
    values = {FieldDescriptor.TYPE_STRING: "text", FieldDescriptor.TYPE_BYTES: bytes(30_000)}
    full = {field.name: values.get(field.type, 1) for field in durable_pb2.Message.DESCRIPTOR.fields}
    full["file"] = {"size": 1, "blake3": bytes(32), "id": "text"}
    messages = [full | {"number": number + 1} for number in range(durable.BATCH_MESSAGES_MAX)]
    yield durable_pb2.Batch(version=durable.VERSION, messages=messages)


def messages_answers():
    yield answer_of(packed_records.RECORDS_MAX, payload=bytes(127), is_packed=False)
    yield answer_of(packed_records.RECORDS_MAX, payload=bytes(127), is_packed=True)
    yield answer_of(1, payload=bytes(8 * MIB), is_packed=False)
    yield answer_of(16, ((b"a", b"bc"),) * 9362, is_packed=True)
    yield bridge_pb2.MessagesAnswer(streams=[f"stream-{number}" for number in range(30_000)])


def objects_answers():
    problems = [{"key": "k", "reason": "r", "archived": True}] * objects.PROBLEMS_MAX
    changes = [{"record": bytes(1900), "signature": bytes(64)}] * objects.CHANGES_MAX
    yield bridge_pb2.ObjectsAnswer(changes=changes, listing={"problems": problems})


def gossip_messages():
    stamp, held = {"stamp": {"number": 1}}, [{"first": 1}] * 4000
    yield from (
        gossip_pb2.Message(topic=bytes(32), **body)
        for body in (
            {"i_have": {"entries": [{"id": stamp}] * 2000}},
            {"digest": {"entries": held}},
            {"summary": {"entries": held}},
            {"fetch": {"ranges": [{"first": 1, "last": 1}] * 2700}},
            {"shuffle": {"nodes": [{"twin": 1, "data": bytes(400)}] * 32}},
            {"shuffle_reply": {"nodes": [{"twin": 1, "data": bytes(400)}] * 32}},
        )
    )


def bundles():
    smallest = gossip_pb2.Message(topic=bytes(32), prune={}).SerializeToString()
    yield gossip_pb2.Bundle(messages=[smallest] * (2 * BUNDLE_BYTES_MAX // (len(smallest) + 2)))


def px_messages():
    def submission(count, size_bytes=2):
        return {"client": bytes(16), "seq": 1000, "origin": "a#0123456789abcdef", "data": [bytes(size_bytes)] * count}

    def entry(*submissions):
        return paxos_pb2.Entry(batch={"messages": submissions, "time_ms": 1}).SerializeToString()

    for count, size_bytes in ((1, 0), (BATCH_MAX, 0), (BATCH_MAX, 2), (1, MIB)):
        cost_bytes = SUBMISSION_OVERHEAD_BYTES + count * (MESSAGE_OVERHEAD_BYTES + size_bytes)
        pending = [submission(count, size_bytes)] * (WAITING_BYTES_MAX // cost_bytes + 1)
        yield paxos_pb2.Message(submit={"messages": pending})
    crowded, large = entry(*[submission(1)] * BATCH_MAX), entry(submission(1, MIB))
    for one in (crowded, large):
        reports = [{"slot": 1, "ballot": {"number": 1, "member": "a"}, "entry": one}] * AHEAD_MAX
        yield paxos_pb2.Message(promise={"accepted": reports[: 16 if one is large else None]})
    yield paxos_pb2.Message(accept={"entries": [large]})
    for one in (entry(submission(BATCH_MAX, 0)), paxos_pb2.Entry(nothing={}).SerializeToString()):
        yield paxos_pb2.Message(chosen={"entries": [one] * (MIB // (len(one) + SUBMISSION_OVERHEAD_BYTES) + 1)})
    receipts = [{"client": bytes(16), "seq": 1000, "last": 1000, "number": 10**6}] * (CLIENTS_MAX + RECEIPTS_MAX)
    voters = {"voters": ["a#1"] * 1000, "invited": ["b"] * 1000}
    eras = [{"cluster": "c", "after": 1}] * 1000
    yield paxos_pb2.Message(snapshot={"receipts": receipts, "configuration": voters, "eras": eras})


PIECE = {"root": bytes(32), "start": 2**40, "length": 2**14, "outboard": True}
PUBLICATION = {"epoch": 1, "number": 1, "sent_at_ms": 1, "schema": "s", "data": bytes(50), "run": 1, "run_first": 1}
LEGAL = {
    "rmb.Envelope": envelopes,
    "rmb.Frame": frames,
    "rmb.StreamFrame": stream_frames,
    "rmb.durable.Batch": batches,
    "rmb.durable.Ack": lambda: [durable_pb2.Ack(magic=durable.MAGIC, results=[500] * durable.BATCH_MESSAGES_MAX)],
    "rmb.MessagesQuestion": lambda: [
        bridge_pb2.MessagesQuestion(author=AUTHOR, filters=["a" * 250] * requests.FILTERS_MAX)
    ],
    "rmb.MessagesAnswer": messages_answers,
    "rmb.ObjectsAnswer": objects_answers,
    "rmb.BytesQuestion": lambda: [
        bridge_pb2.BytesQuestion(author=AUTHOR, bucket="b", pieces=[PIECE] * objects.PIECES_MAX)
    ],
    "rmb.BytesAnswer": lambda: [bridge_pb2.BytesAnswer(pieces=[{"data": bytes(2**14)}] * objects.PIECES_MAX)],
    "rmb.DirectAddress": lambda: [direct_pb2.DirectAddress(key=bytes(32), addresses=["[::1]:1"] * ADDRESSES_MAX)],
    "rmb.gossip.Bundle": bundles,
    "rmb.gossip.Message": gossip_messages,
    "rmb.gossip.Publication": lambda: [
        gossip_pb2.Publication(**PUBLICATION, following=[PUBLICATION] * (BATCH_COUNT_MAX - 1))
    ],
    "rmb.px.Message": px_messages,
    "rmb.px.Hello": lambda: [paxos_pb2.Hello(certificates=[bytes(1000)] * 16)],
}


@pytest.mark.ci_rows("rmb.durable.Ack")
@pytest.mark.slow
@pytest.mark.parametrize("kind", DECODERS)
def test_the_largest_legal_input_is_accepted_and_takes_little_memory(kind, decoders, tmp_path):
    inputs = {f"legal-{number}": message for number, message in enumerate(LEGAL[kind]())}
    assert measured(decoders, kind, inputs.items(), tmp_path) == list(inputs)
