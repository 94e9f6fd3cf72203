"""The script `deliver.lua`: its arguments and results. No I/O."""

import re
from collections.abc import Collection, Mapping, Sequence

import orjson

from rmb_peer.protocol.causes import cause_of
from rmb_peer.queues import keys
from rmb_peer.queues.base import DeadLetter, Delivery, DeliveryResult
from rmb_peer.queues.records.marks import digests_and_names
from rmb_peer.queues.scripts import lua
from rmb_peer.store.script import Script

MARKS_SPARE_S = 60
"""Extra lifetime of a response's deduplication keys, to allow for clock skew between Redis and the gateway."""

DELIVER = Script(lua("deliver.lua", DESPITE_FULL=False), [])
DELIVER_DESPITE_FULL = Script(lua("deliver.lua", DESPITE_FULL=True), [keys.PROBE])

_WITHOUT_PAYLOAD = re.compile(rb'{"ver":1,"ref":"[^"]*","dat":"","src":')

REJECTIONS = {
    1: DeliveryResult.REPEATED,
    2: DeliveryResult.FULL,
    3: DeliveryResult.LATE,
    4: DeliveryResult.GONE,
    5: DeliveryResult.REDIS_FULL,
}


def deliver_arguments(
    deliveries: Sequence[Delivery],
    modes: Sequence[str],
    lives_s: Sequence[int],
    letters: Sequence[DeadLetter] = (),
    entries: Sequence[str] = (),
    large_entries: Collection[str] = (),
    *,
    exempt: Mapping[str, int] | None = None,
) -> tuple[bytes, ...]:
    """Return the script's arguments. The value of each delivery is at its index plus one.

    Args:
        deliveries: the messages to push.
        modes: the mode of each, as the script describes it.
        lives_s: for each, the minimum time to live of its list, or 0.
        letters: the dead letters to add.
        entries: the outbox entries to delete.
        large_entries: those among them whose content has its own key.
        exempt: by list, the entries that do not count against its length limit.
    """
    words: list[str | int] = []
    all_marks: list[str] = []
    values = []
    for (name, value, marks, ttl_s, ending, _, _), mode, life_s in zip(deliveries, modes, lives_s, strict=True):
        values.append(b"" if mode == "x" else _with_not_run(name, value))
        all_marks += marks
        if ending is None:
            words += name, len(marks), ttl_s, mode, life_s, "", "", "", ""
            continue
        uid, twin, alone, ours, kept_s, _ = ending
        # A request accepts responses for `kept_s` after its last destination has ended, which may take as long again.
        marks_s = min(ttl_s, (kept_s if alone else 2 * kept_s) + MARKS_SPARE_S)
        how = "e" if ours else "a"
        words += name, len(marks), marks_s, mode, life_s, how, uid, "" if alone else str(twin), str(kept_s)
    plan: list[object] = [words, *digests_and_names(all_marks), exempt or {}]
    if letters or entries:
        described = [(letter.kind, letter.reason, letter.uid, letter.list_name, letter.ending) for letter in letters]
        plan += described, list(entries), [keys.OUTBOX_LARGE_PREFIX + entry for entry in large_entries]
        values += [letter.raw for letter in letters]
    return orjson.dumps(plan), *values


def _with_not_run(list_name: str, value: bytes) -> bytes:
    """Add `not_run` to an error for a library, if it shows that no handler got the request."""
    if not list_name.startswith(keys.LIBRARY_LIST_PREFIX) or not _WITHOUT_PAYLOAD.match(value):
        return value
    response = orjson.loads(value)
    error = response["err"]
    is_accepted = "uid" in response  # an earlier attempt of a durable message may have arrived
    if not error or is_accepted or cause_of(response["src"], error["code"], error["message"]).may_have_run:
        return value
    return orjson.dumps(response | {"not_run": True})
