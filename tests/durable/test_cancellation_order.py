"""A cancellation travels in the flow of what it cancels."""

import pytest

from rmb_peer.durable.local_messages import cancellation_uid, durable_uid
from rmb_peer.durable.wire import UID_PREFIX
from rmb_peer.protocol.cancellation import CancelRequest
from rmb_peer.protocol.ids import request_uid
from rmb_peer.protocol.names import BULK_UID_PREFIX, PIECE_UID_PREFIX
from tests.protocol.link.test_scheduler import envelope
from tests.protocol.link.test_unordered import Wire

UID = request_uid(b"key", "1-0")


def test_a_cancellation_keeps_its_place_between_batches_beside_an_upload():
    uid = cancellation_uid(UID, CancelRequest(durable_uid(UID)).encode())
    sizes = {f"{UID_PREFIX}a": 50_000, uid: 100, f"{UID_PREFIX}b": 100}
    sent = [envelope(name, size, request={}) for name, size in sizes.items()]
    wire = Wire()
    wire.put(upload := envelope("upload", 500_000, request={}), *sent)
    wire.move()
    assert wire.came == [*sent, upload]


@pytest.mark.parametrize(
    ("first", "second", "overtakes"),
    [
        (BULK_UID_PREFIX, UID_PREFIX, True),
        (BULK_UID_PREFIX, BULK_UID_PREFIX, False),
        (UID_PREFIX, BULK_UID_PREFIX, False),
        (BULK_UID_PREFIX, cancellation_uid(UID, CancelRequest(durable_uid(UID)).encode()), False),
        (PIECE_UID_PREFIX, PIECE_UID_PREFIX, True),
        (PIECE_UID_PREFIX, "call", True),
    ],
)
def test_what_overtakes_a_large_piece(first, second, overtakes):
    sent = [envelope(f"{first}a", 500_000, request={}), envelope(f"{second}b", 100, request={})]
    wire = Wire()
    wire.put(*sent)
    wire.move()
    assert wire.came == (sent[::-1] if overtakes else sent)


@pytest.mark.parametrize("payload", [CancelRequest(UID).encode(), b"invalid"])
def test_another_cancellation_keeps_its_uid(payload):
    assert cancellation_uid(UID, payload) == UID
