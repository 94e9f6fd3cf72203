"""Functions for programs written earlier do what they did."""

import orjson
import pytest

from rmb_peer import __version__
from rmb_peer.bao.core.selection import ChunkRanges
from rmb_peer.former.functions import (
    answer,
    claim,
    decode_own_record,
    encode_sequence,
    is_built_in,
    merge,
    older_rivals,
)
from rmb_peer.gateway.configuration.config import GatewayConfig
from rmb_peer.protocol.errors import BadRequest, UnknownBuiltin
from rmb_peer.protocol.twin import Twin
from rmb_peer.queues.database.connection import connect
from rmb_peer.queues.database.instance_guard import AnotherGateway, gateway_client_name
from rmb_peer.registry.persistent_cache import encode_twin
from tests.support.relay import request


def test_settings_over_others() -> None:
    """Of a registry and a chain the one said last holds."""
    base = merge(GatewayConfig(), {"relay": "wss://a.test", "substrate": ["wss://chain.test"], "http": None}, "a file")
    assert (base.relay, base.substrate, base.http) == (("wss://a.test",), ("wss://chain.test",), None)
    changed = merge(base, {"registry": "https://b.test", "journal-age": 7}, "flags")
    assert (changed.relay, changed.substrate) == (base.relay, ())
    assert (changed.registry, changed.journal_age) == ("https://b.test", 7)
    with pytest.raises(BadRequest, match=r"^flags: unknown setting 'colour'; known are "):
        merge(base, {"colour": 1}, "flags")


def test_built_in_commands() -> None:
    """`rmb.version` is answered with the version, to whoever asked."""
    assert [is_built_in(command) for command in ("rmb", "rmb.x", "rmbx", "x.rmb")] == [True, True, False, False]
    asked = request("7:a", 9)
    with pytest.raises(UnknownBuiltin):
        answer(asked)
    asked.request.command = "rmb.version"
    answered = answer(asked)
    assert (answered.uid, orjson.loads(answered.plain)) == (asked.uid, __version__)
    assert answered.destination == asked.source


def test_own_record() -> None:
    """Only for its account and its registry."""
    twin = Twin(7, bytes(32), frozenset({"a.test"}), None)
    raw = encode_twin(twin, "r")
    assert decode_own_record(raw, "r", bytes(32)) == twin
    assert decode_own_record(raw, "other", bytes(32)) is None
    assert decode_own_record(raw, "r", bytes(31) + b"x") is None
    assert decode_own_record(None, "r", bytes(32)) is None


def test_a_sequence_of_selections() -> None:
    """How many, then each with its count."""
    assert encode_sequence([(1, ChunkRanges((0, 3))), (2, ChunkRanges((5,)))]).hex() == "0201020003020105"


async def test_gateways_on_one_store(store_of_worker: str) -> None:
    """The one that came later hears of the first."""
    first, second = gateway_client_name(b"first"), gateway_client_name(b"second")
    async with await connect(store_of_worker, first) as older, await connect(store_of_worker, second) as newer:
        await claim(older, first)
        assert [rival["name"] for rival in await older_rivals(newer, second)] == [first]
        with pytest.raises(AnotherGateway):
            await claim(newer, second, patience_s=0.0)
