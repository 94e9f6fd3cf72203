"""Protobuf encoding and decoding of protocol messages and journal records (`schemas/paxos.proto`)."""

import sys
from collections.abc import Collection, Iterable
from functools import partial
from typing import Any

from google.protobuf.message import DecodeError

from rmb_peer.protocol.bounded_parser import BoundedParser
from rmb_peer.protocol.large_fields import LENGTH, Cut, cut, fields_of, head_of
from rmb_peer.protocol.pb import paxos_pb2 as pb
from rmb_peer.px.core import messages as msg
from rmb_peer.px.core.acceptor import AHEAD_MAX
from rmb_peer.px.core.ballot import Ballot
from rmb_peer.px.core.clients import CLIENTS_MAX, RECEIPTS_MAX, Receipt
from rmb_peer.px.core.entries import SUBMISSION_OVERHEAD_BYTES, Batch, Configuration, Entry, Nothing, Submission
from rmb_peer.px.core.events import Checkpoint, Marked, Promised, Record, Stored
from rmb_peer.px.core.state import Era, Snapshot
from rmb_peer.px.core.submissions import BATCH_MAX

_KINDS: dict[str, Any] = {
    "prepare": msg.Prepare,
    "promise": msg.Promise,
    "refuse": msg.Refuse,
    "accept": msg.Accept,
    "accepted": msg.Accepted,
    "decided": msg.Decided,
    "want": msg.Want,
    "chosen": msg.Chosen,
    "beat": msg.Beat,
    "beaten": msg.Beaten,
    "recalled": msg.Recalled,
    "submit": msg.Submit,
    "expected": msg.Expected,
    "ask_mark": msg.AskMark,
    "mark_is": msg.MarkIs,
    "confirm": msg.Confirm,
    "confirmed": msg.Confirmed,
    "take_over": msg.TakeOver,
    "reconfigure": msg.Reconfigure,
    "snapshot": Snapshot,
}
SUBMISSIONS_MAX = 1 << 16
SUBMITTED_MESSAGES_MAX = 1 << 19
"""Limits on one `Submit` message, in which another member forwards client messages: the number of client batches, and
the total number of messages in them.

Both exceed what a member may have waiting to be committed (`WAITING_BYTES_MAX`).
"""

MESSAGES = BoundedParser(
    pb.Message,
    fields_max=640_000,
    items_max={
        "Submit.messages": SUBMISSIONS_MAX,
        "Batch.messages": AHEAD_MAX * BATCH_MAX,
        "Snapshot.receipts": CLIENTS_MAX + RECEIPTS_MAX,
        **dict.fromkeys(("Accept.entries", "Chosen.entries", "Promise.accepted", "Recalled.accepted"), 8192),
        **dict.fromkeys(("Configuration.voters", "Configuration.invited", "Reconfigure.voters"), 32_768),
        **dict.fromkeys(("Reconfigure.remove", "Reconfigure.readmit"), 8192),
        "Snapshot.eras": 8192,
    },
    embedded=dict.fromkeys(("Accept.entries", "Chosen.entries", "Report.entry"), pb.Entry),
)
"""The parser of messages from other members. The most fields that a member sends are those of a full snapshot."""

_REMOVED = "#removed:"
"""The prefix of removed names in the field `Configuration.invited`. The prefix alone shows that the list exists."""

_AT_ONCE_BYTES_MAX = 256 << 10
_SUBMIT = pb.Message.SUBMIT_FIELD_NUMBER
_LONG_LISTS: dict[int, tuple[Any, Any, str, Any]] = {
    _SUBMIT: (msg.Submit, pb.Submit, "messages", pb.Submission),
    pb.Message.SNAPSHOT_FIELD_NUMBER: (Snapshot, pb.Snapshot, "receipts", pb.Receipt),
}
"""The messages whose list is decoded item by item above `_AT_ONCE_BYTES_MAX`: both types, the list, and its items."""

_NAMES = {kind: name for name, kind in _KINDS.items()}
_RECORDS = pb.Block.RECORDS_FIELD_NUMBER
_STORED = pb.Record.STORED_FIELD_NUMBER
_ENTRY = pb.Report.ENTRY_FIELD_NUMBER


class Malformed(ValueError):
    """The bytes are not a valid protocol message or journal record."""


class VotersOnly(Exception):
    """Error raised when a non-voting member has sent log entries or a snapshot. Only voters may send those.

    The exception's argument is the name of the message type.
    """


def encode_message(message: msg.Message | int, cluster: str = "") -> bytes:
    """Encode a message for another px member as protobuf, together with the id of the sender's `cluster`.

    An integer in place of a message is encoded as a flow-control acknowledgement: the number of bytes read from the
    connection.
    """
    out = pb.Message()
    out.cluster = cluster
    if type(message) is msg.Accept:  # fast paths: every entry needs Accept and Accepted
        accept = out.accept
        (accept.ballot.number, accept.ballot.member), accept.first, entries, accept.mark = message
        for entry in entries:
            accept.entries.append(_encoded(entry))
    elif type(message) is msg.Accepted:
        vote = out.accepted
        (vote.ballot.number, vote.ballot.member), vote.first, vote.last = message
    elif type(message) is msg.Chosen:
        pieces = [pb.Chosen(first=message.first).SerializeToString()]  # as in `encode_records`
        for data in map(_encoded, message.entries):
            pieces += (head_of(pb.Chosen.ENTRIES_FIELD_NUMBER, len(data)), data)
        head = head_of(pb.Message.CHOSEN_FIELD_NUMBER, sum(map(len, pieces)))
        return b"".join((head, *pieces, out.SerializeToString()))
    elif isinstance(message, int):
        out.consumed = message
    else:
        _put_fields(message, getattr(out, _NAMES[type(message)]))
    return out.SerializeToString()


def decode_message(data: bytes | memoryview, *, trusted: bool = True) -> tuple[str, msg.Message | int]:
    """Decode a protocol message, and return the sender's cluster id and the message. An integer in place of a message
    is a flow-control acknowledgement: the bytes that the sender has read.

    Raises:
        Malformed: the bytes are not a valid message.
        VotersOnly: the sender is not `trusted` to send this message, so its entries were not decoded.
    """
    try:
        if len(data) > _AT_ONCE_BYTES_MAX and (large := cut(data, _LONG_LISTS if trusted else (_SUBMIT,))) is not None:
            MESSAGES.check(data)
            return MESSAGES.parse(large.rest).cluster, _decode_item_by_item(large)
        out = MESSAGES.parse(data)
    except DecodeError as error:
        raise Malformed(str(error)) from None
    name = out.WhichOneof("kind")
    if not trusted and name in ("accept", "chosen", "promise", "recalled", "snapshot"):
        raise VotersOnly(_KINDS[name].__name__)
    if name == "submit":
        _check_counts(out.submit.messages)
    if name == "accept":
        one = out.accept
        return out.cluster, msg.Accept(_ballot(one.ballot), one.first, tuple(map(_entry, one.entries[:])), one.mark)
    if name == "accepted":
        vote = out.accepted
        return out.cluster, msg.Accepted(_ballot(vote.ballot), vote.first, vote.last)
    if name == "chosen":
        return out.cluster, msg.Chosen(out.chosen.first, tuple(map(_entry, out.chosen.entries[:])))
    if name is None:
        raise Malformed("a message type that this version does not know")
    return out.cluster, out.consumed if name == "consumed" else _fields(_KINDS[name], getattr(out, name))


def _decode_item_by_item(large: Cut) -> msg.Message:
    """Decode a message with a long list, without holding the whole list both as protobuf and as Python objects."""
    kind, wire_kind, name, item_kind = _LONG_LISTS[large.number]
    item_tag = wire_kind.DESCRIPTOR.fields_by_name[name].number << 3 | LENGTH
    items = []
    others = bytearray()
    for tag, begin, content, end in fields_of(large.content):
        if tag == item_tag:
            items.append(_READ[item_kind](_parsed(item_kind, large.content[content:end])))
        else:
            others += large.content[begin:end]
    if kind is msg.Submit:
        _check_counts(items)
    message: msg.Message = _fields(kind, _parsed(wire_kind, memoryview(others)))._replace(**{name: tuple(items)})
    return message


def _check_counts(items: Collection[pb.Submission | Submission]) -> None:
    """Raise `Malformed` if a `Submit`, in which another member forwards client messages, holds too many of them.

    Empty messages are small on the wire, but would take much memory once decoded.
    """
    if len(items) > SUBMISSIONS_MAX or sum(len(item.data) for item in items) > SUBMITTED_MESSAGES_MAX:
        raise Malformed("it submitted more messages at once than a member may have pending")


def encode_checkpoint(checkpoint: Checkpoint) -> bytes:
    """Encode a checkpoint (a member's complete Paxos state) as protobuf, for storing as the second block of a snapshot
    file.
    """
    out = pb.Checkpoint()
    _put_fields(checkpoint, out)
    return out.SerializeToString()


def decode_checkpoint(data: bytes) -> Checkpoint:
    """Decode a checkpoint (a member's complete Paxos state) from the protobuf bytes that `encode_checkpoint` produces.

    Raises:
        Malformed: the bytes are not a checkpoint.
    """
    checkpoint: Checkpoint = _fields(Checkpoint, _parsed(pb.Checkpoint, data))
    return checkpoint


def encode_records(records: Iterable[Record]) -> bytes:
    """Encode Paxos state changes (`records`) as protobuf, to be appended to the member's on-disk log as one block.

    The field headers are written by hand, because the protobuf library would copy each entry four times.
    """
    pieces: list[bytes] = []
    for record in records:
        if type(record) is Stored:
            report = pb.Report()
            entry = _encoded(record.entry)
            report.slot, (report.ballot.number, report.ballot.member), _ = record
            head = report.SerializeToString() + head_of(_ENTRY, len(entry))
            head = head_of(_STORED, len(head) + len(entry)) + head
        else:
            line = pb.Record()
            entry = b""
            if type(record) is Marked:
                (line.marked,) = record
            elif type(record) is Promised:
                _put_fields(record.ballot, line.promised)
            head = line.SerializeToString()
        pieces += (head_of(_RECORDS, len(head) + len(entry)), head, entry)
    return b"".join(pieces)


def decode_records(data: bytes, *, unread: bool = False) -> list[Record]:
    """Decode the Paxos state changes (records) from one block of a member's on-disk log.

    If `unread` is set, the log entries inside the records stay unparsed, so they can be encoded again but not
    inspected.

    Raises:
        Malformed: the bytes are not records, or a later version wrote them.
    """
    records: list[Record] = []
    for line in _parsed(pb.Block, data).records[:]:
        match line.WhichOneof("kind"):
            case "promised":
                records.append(Promised(_ballot(line.promised)))
            case "stored":
                one = line.stored
                records.append(Stored(one.slot, _ballot(one.ballot), (_unread if unread else _entry)(one.entry)))
            case "marked":
                records.append(Marked(line.marked))
            case _:
                raise Malformed("the journal was written by a later version of this program")
    return records


def _parsed(kind: Any, data: bytes | memoryview) -> Any:
    try:
        return kind.FromString(data)
    except DecodeError as error:
        raise Malformed(str(error)) from None


def _put_fields(source: Any, out: Any) -> None:
    """Copy the fields of a named tuple into the protobuf message `out`, which has the same field names."""
    out.SetInParent()
    if type(source) is Configuration:
        _put_configuration(source, out)
        return
    for name, value in zip(source._fields, source, strict=True):
        kind = type(value)
        if kind in _SCALARS:
            setattr(out, name, value)
        elif kind is Ballot:
            ballot = getattr(out, name)
            ballot.number, ballot.member = value
        elif kind is tuple:
            _put_items(value, getattr(out, name))
        elif name == "entry":
            out.entry = _encoded(value)
        else:
            _put_fields(value, getattr(out, name))


def _put_configuration(configuration: Configuration, out: pb.Configuration) -> None:
    out.voters.extend(configuration.voters)
    out.invited.extend(configuration.invited)
    out.recovers = configuration.recovers
    if configuration.removed is not None:
        out.invited.extend(_REMOVED + name for name in ("", *configuration.removed))


def _put_items(items: tuple[Any, ...], out: Any) -> None:
    for item in items:
        if type(item) is Submission:
            one = out.add()
            one.client = item.client
            one.seq = item.seq
            one.origin = item.origin
            one.data.extend(item.data)
        elif type(item) is Receipt:
            out.add(client=item.client, seq=item.seq, last=item.last, number=item.number)
        elif type(item) is str:
            out.append(item)
        else:
            _put_fields(item, out.add())


def _encoded(entry: Entry) -> bytes:
    if type(entry) is Batch and entry.encoded:
        return entry.encoded
    out = pb.Entry()
    if type(entry) is not Batch:
        _put_fields(entry, out.configuration if type(entry) is Configuration else out.nothing)
        return out.SerializeToString()
    batch = out.batch
    batch.time_ms = entry.time_ms
    _put_items(entry.messages, batch.messages)
    entry.encoded = out.SerializeToString()
    return entry.encoded


def _fields(kind: Any, part: Any) -> Any:
    values = [getattr(part, name) for name in kind._fields]
    return kind(*[value if type(value) in _SCALARS else _value(value) for value in values])


def _value(value: Any) -> Any:
    """Convert a protobuf message to the Python object that the Paxos core uses, or a repeated field to a tuple."""
    read = _READ.get(type(value))
    return read(value) if read is not None else tuple([_READ[type(item)](item) for item in value])


def _ballot(ballot: pb.Ballot) -> Ballot:
    return Ballot(ballot.number, ballot.member)


def _submission(item: pb.Submission) -> Submission:
    return Submission(item.client, item.seq, tuple(item.data[:]) or (b"",), sys.intern(item.origin))


def _report(report: pb.Report) -> msg.Report:
    return msg.Report(report.slot, _ballot(report.ballot), _entry(report.entry))


def _unread(data: bytes) -> Entry:
    return Batch((), 0, data, len(data) + SUBMISSION_OVERHEAD_BYTES)


def _entry(data: bytes) -> Entry:
    entry = _parsed(pb.Entry, data)
    match entry.WhichOneof("kind"):
        case "batch":
            batch = entry.batch
            items = batch.messages  # a slice is faster to iterate over, but holds an object for each item
            return Batch(tuple(map(_submission, items[:] if len(items) <= BATCH_MAX else items)), batch.time_ms, data)
        case "configuration":
            return _configuration(entry.configuration)
        case "nothing":
            return Nothing()
    raise Malformed("an entry type that this version does not know")


def _configuration(item: pb.Configuration) -> Configuration:
    invited = tuple(name for name in item.invited if not name.startswith(_REMOVED))
    marked = [name.removeprefix(_REMOVED) for name in item.invited if name.startswith(_REMOVED)]
    return Configuration(tuple(item.voters), invited, item.recovers, tuple(filter(None, marked)) if marked else None)


_SCALARS = frozenset((int, str, bytes, bool))
_READ: dict[type, Any] = {
    str: str,
    pb.Ballot: _ballot,
    pb.Submission: _submission,
    pb.Report: _report,
    pb.Configuration: _configuration,
    pb.Era: partial(_fields, Era),
    pb.Receipt: lambda item: Receipt(item.client, item.seq, item.last, item.number),
    pb.Snapshot: partial(_fields, Snapshot),
}
