"""Entries that any px member can write into the log of an ordered list."""

import json
import tracemalloc

import pytest

from rmb_peer.order.core import entries
from rmb_peer.protocol.address import TWIN_ID_MAX
from rmb_peer.queues.codec.ordered_messages import GONE
from tests.order.test_lists import LIST, place  # noqa: F401 - a fixture
from tests.support import hostile
from tests.support.px_members import member

HEAD = {"grp": "g", "src": 7, "ref": "hostile", "shm": None, "large": None}


def entry(head, data=b"data"):
    return b"rmb-order/1 %b\n%b" % (json.dumps(head).encode(), data)


@pytest.mark.parametrize("source", [-5, 0, True, TWIN_ID_MAX + 1])
def test_src_must_be_a_twin_id(source) -> None:
    assert entries.decode(entry(HEAD | {"src": source})) is None


async def test_an_entry_names_its_member_and_an_invalid_one_is_counted(place, caplog) -> None:  # noqa: F811
    async with member(place.config) as node, place.gateway() as ordered, place.order() as order:
        await node.submit(entry(HEAD | {"src": -5}))
        await node.submit(entry(HEAD))
        message = await anext(aiter(order))
    assert (message.number, message.twin, message.member) == (2, 7, "alpha")
    assert ordered._counts["invalid"] == 1
    assert "skipped an invalid entry of an ordered list" in caplog.messages


@pytest.mark.slow
async def test_hostile_entries_do_not_stop_a_list(place) -> None:  # noqa: F811
    async with member(place.config) as node, place.gateway():
        for rng in hostile.rounds(10):
            parts, message = entries.split(entries.Message("g", 7, None, None, rng.randbytes(1500)), 900)
            large = HEAD | {"large": [*message.data[:2], node.status()["number"] + 1]}
            odd_part = parts[0].partition(b" 0\n")[0] + b" %b\n" % hostile.text(rng, 300).encode()
            heads = [entry(hostile.mutated_json(rng, head)) for head in (HEAD, HEAD, HEAD, large, large)]
            tracemalloc.start()
            try:
                for data in hostile.disordered(rng, [odd_part, *parts, entry(large), *heads]):
                    await node._own.number_of(data)  # other members may have a higher size limit
                await place.push(b"honest", ref="honest", ret=None)
                while (found := await place.pop(LIST))["ref"] != "honest":
                    if found["err"] is None:
                        assert (0 < int(found["src"]) <= TWIN_ID_MAX, found["member"]) == (True, "alpha")
                    else:
                        assert found["err"]["code"] == GONE
                assert tracemalloc.get_traced_memory()[1] < 64 << 20
            finally:
                tracemalloc.stop()
