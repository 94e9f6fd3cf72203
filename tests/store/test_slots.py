"""Slots of keys, and the map of a cluster."""

import random

from redis.crc import key_slot

from rmb_peer.store.slots import SlotMap, slot_of


def test_slots_agree_with_redis_py() -> None:
    """Also with empty, unclosed and repeated braces."""
    draw = random.Random(1)
    for _ in range(2000):
        key = "".join(draw.choices("{}aé7", k=draw.randrange(8)))
        assert slot_of(key) == slot_of(key.encode()) == key_slot(key.encode())


def test_an_unknown_host_name_is_not_an_address() -> None:
    """The IP address stands in for it. Without one, the server cannot be reached."""
    slots = SlotMap.parse([[0, 0, [b"?", 1, b"id", [b"ip", b"10.0.0.1"]], [b"?", 2, b"id"]], [1, 1, [b"?", 3]]], "a")
    assert (slots.primaries, slots.replicas, slots.owners[1]) == ((("10.0.0.1", 1),), (), None)


def test_the_map_follows_moves() -> None:
    """An empty host is the one that replied; a primary that loses its last slot is none any more."""
    slots = SlotMap.parse([[0, 9, [b"", 1, b"id"], [b"r", 3, b"id"]], [10, 10, [b"b", 2, b"id"]]], "a")
    assert (slots.primaries, slots.replicas, slots.owners[11]) == ((("a", 1), ("b", 2)), (("r", 3),), None)
    slots.move(10, ("a", 1))
    assert (slots.primaries, slots.first_range(("a", 1))) == ((("a", 1),), "0-10")
