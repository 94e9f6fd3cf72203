"""A cancellation travels in the flow of what it cancels."""

import pytest

from rmb_peer.durable.local_messages import cancellation_uid, durable_uid
from rmb_peer.durable.wire import UID_PREFIX
from rmb_peer.protocol.cancellation import CancelRequest
from rmb_peer.protocol.ids import request_uid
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


@pytest.mark.parametrize("payload", [CancelRequest(UID).encode(), b"invalid"])
def test_another_cancellation_keeps_its_uid(payload):
    assert cancellation_uid(UID, payload) == UID
