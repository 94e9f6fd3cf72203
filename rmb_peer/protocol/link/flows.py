"""Tells from an envelope's visible fields whose share of a link it uses, and what it must not overtake. No I/O."""

from collections.abc import Hashable
from typing import NamedTuple

from rmb_peer.protocol.large_envelope import readable
from rmb_peer.protocol.link.fragments import UNORDERED_BYTES_MIN
from rmb_peer.protocol.names import BULK_UID_PREFIX, FAIL_FAST, PIECE_UID_PREFIX, STREAM_UID_PREFIX
from rmb_peer.protocol.pb.envelope_pb2 import Envelope

_OWN_FLOWS = ("rmb-durable-", "topic-")
"""The uid prefixes of durable messages and of topics."""

_CANCELLATION = "rmb-durable-cancel-"


class Flow(NamedTuple):
    """An envelope's place in the scheduler.

    Attributes:
        site: whose share of the link it uses.
        name: a site's envelopes with the same name keep their order, and have one part of that share.
        marks: the keys under which later envelopes find this one.
        follows: it leaves after the latest earlier envelope with each of these marks, in whichever flow.
    """

    site: Hashable
    name: Hashable = None
    marks: tuple[Hashable, ...] = ()
    follows: tuple[Hashable, ...] = ()


def flow_by_destination(data: bytes) -> Flow:
    """Return the flow of a serialised envelope at a gateway, where receivers share the link."""
    envelope = readable(data) or Envelope()
    return _flow(envelope.destination.twin, envelope, len(data))


def flow_by_source(data: bytes) -> Flow:
    """Return the flow of a serialised envelope at a relay, where senders share the link."""
    envelope = readable(data) or Envelope()
    return _flow(envelope.source.twin, envelope, len(data))


def ends_with_connection(uid: str, size_bytes: int) -> bool:
    """Return whether an envelope was cut for one connection's rate, and is therefore not sent on the next.

    That one may be too slow or too short for it. The sender notices the loss, and continues with small pieces.
    """
    return size_bytes > UNORDERED_BYTES_MIN and uid.startswith((BULK_UID_PREFIX, PIECE_UID_PREFIX))


def _flow(site: int, envelope: Envelope, size_bytes: int) -> Flow:
    uid = envelope.uid
    source = envelope.source
    destination = envelope.destination
    ends = (source.twin, source.connection, destination.twin, destination.connection)
    call = (ends, uid.removeprefix(STREAM_UID_PREFIX))
    if uid.startswith(STREAM_UID_PREFIX):
        return Flow(site, call, (call,), (call,))
    if uid.startswith(PIECE_UID_PREFIX):
        return Flow(site, (ends, PIECE_UID_PREFIX, size_bytes.bit_length()))
    # Another implementation may choose a uid like that of a topic, but then hardly the tag too.
    if uid.startswith(_OWN_FLOWS) and (uid.startswith("rmb-") or FAIL_FAST in envelope.tags):
        return _own_flow(site, (ends, uid.partition("-")[0], envelope.HasField("request")), uid)
    if envelope.unordered and size_bytes > UNORDERED_BYTES_MIN:
        return Flow(site, (ends, size_bytes.bit_length()), (call,), (call, ends))
    return Flow(site, ends, (call, ends), (call,))


def _own_flow(site: int, name: Hashable, uid: str) -> Flow:
    """Return the flow of durable messages or topics. Bulk overtakes nothing; all but cancellations overtake it."""
    bulk = (name, BULK_UID_PREFIX)
    if uid.startswith(BULK_UID_PREFIX):
        return Flow(site, bulk, (bulk,), (name,))
    return Flow(site, name, (name,), (bulk,) if uid.startswith(_CANCELLATION) else ())
