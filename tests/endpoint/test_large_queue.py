"""Large messages are limited while they wait, and verified before they are opened."""

import asyncio
from unittest.mock import AsyncMock

import pytest

from rmb_peer.endpoint import large
from rmb_peer.protocol.envelope import parse_envelope
from rmb_peer.protocol.errors import BadRequest, InvalidSignature
from rmb_peer.protocol.large_envelope import PAYLOAD_FIELDS
from rmb_peer.protocol.large_fields import cut
from rmb_peer.protocol.twin import Twin
from tests.protocol.test_large_envelope import NOW_S, PAYLOAD, draft
from tests.protocol.test_name_record import A, B


def twin_of(who):
    return Twin(7, who.account, frozenset(), who.encryption.public_key)


@pytest.mark.parametrize("limit", ["ITEMS_MAX", "BYTES_MAX"])
async def test_a_full_queue_has_no_room(monkeypatch, limit):
    monkeypatch.setattr(large, limit, 2)
    passed = []
    process = AsyncMock(side_effect=passed.append)
    async with asyncio.TaskGroup() as tasks:
        queue = large.LargeQueue(tasks.create_task, process, passed.append)
        queue.put(7, "large", 1, is_large=True)
        queue.put(7, "small", 1, is_large=False)
        queue.put(8, "other", 1, is_large=False)
        assert not queue.has_room
        await queue.room()
    assert passed == ["other", "large", "small"]
    process.assert_awaited_once_with("large")


async def test_a_large_message_is_encrypted_and_opens_only_as_that_of_its_signer():
    data = await large.seal(draft(), large.DecodedPayload(PAYLOAD), twin_of(B), A, NOW_S)
    assert PAYLOAD not in data
    pieces = cut(data, PAYLOAD_FIELDS)
    envelope = parse_envelope(pieces.rest)
    assert await large.verify_and_open(envelope, pieces, twin_of(A), B.encryption) == PAYLOAD
    with pytest.raises(InvalidSignature):
        await large.verify_and_open(envelope, pieces, twin_of(B), B.encryption)


async def test_a_rejected_payload_is_not_signed():
    def reject(plain):
        raise BadRequest("rejected")

    with pytest.raises(BadRequest, match="rejected"):
        await large.seal(draft(), large.DecodedPayload(PAYLOAD), twin_of(B), A, NOW_S, reject)
