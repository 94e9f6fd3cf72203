"""Output of the bucket part of a bridge's status: a table, and the objects that are stuck or skipped."""

import re
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Any

from rmb_peer.protocol.site_names import twin_label, twin_labels
from rmb_peer.runtime.display.amounts import bytes_text
from rmb_peer.runtime.display.durations import span_text
from rmb_peer.runtime.display.error_text import without_wire_prefix
from rmb_peer.runtime.display.printable import printable
from rmb_peer.runtime.display.tables import print_table

_COUNTS = {
    "left_out": "left out",
    "replaced": "replaced",
    "restored": "restored",
    "held_deletions": "deletions held",
    "source_unreadable": "unreadable at the source",
    "source_archived": "archived at the source",
}
_PENDING = {"source_hashing": "being hashed at the source", "to_delete": "to delete"}
_SAVINGS = {"reused_bytes": "reused", "saved_bytes": "saved by compression"}
_UNFINISHED = "listing unfinished"


def print_buckets(buckets: dict[str, Any], names: Mapping[int, str] | None = None) -> None:
    """Print tables of a bridge's published and subscribed S3 buckets, and of their stuck or skipped objects.

    `buckets` comes from the bridge's status.
    """
    rows = [_published(one, names or {}) for one in buckets["published"]]
    rows += [_subscribed(one, names or {}) for one in buckets["subscribed"]]
    print_rows(("", "bucket", "peer", "via", "local", "pending", "speed", "verified", "error"), rows)
    problems = [
        (one["bucket"], problem["key"], problem["state"], problem["reason"])
        for one in (*buckets["published"], *buckets["subscribed"])
        for problem in one.get("problems", ())
    ]
    if problems:
        print()
    print_rows(("bucket", "object", "state", "reason"), problems)


def print_rows(heads: Sequence[str], rows: Iterable[Sequence[object]], numbers: Collection[int] = ()) -> None:
    """Print `rows` as a table under the headings `heads`. Print nothing if there are no rows.

    Unprintable characters are made safe. `numbers` are the indexes of right-aligned columns. The last column may hold
    an error message.
    """
    if cells := [[printable(str(cell)) for cell in row] for row in rows]:
        print_table(heads, [[*row[:-1], without_wire_prefix(row[-1])] for row in cells], numbers)


def readers_text(readers: Any, names: Mapping[int, str] | None = None) -> str:
    """Format who may read a published stream or bucket: "everybody", "nobody", or a list of twins."""
    if readers == "everybody":
        return "everybody"
    if groups := [one for one in readers if isinstance(one, str)]:
        twins = [one for one in readers if one not in groups]
        groups = ["all own sites" if one == "*" else one for one in groups]
        return ", ".join([*groups, readers_text(twins, names)] if twins else groups)
    if names and any(twin in names for twin in readers):
        return twin_labels(readers, names)
    return f"twins {', '.join(map(str, readers))}" if readers else "nobody"


def source_twin(source: str) -> int | None:
    """Return the twin id in the `source` of a subscription's status; `None` if it is a key."""
    return int(source.removeprefix("twin ")) if re.fullmatch(r"twin [0-9]{1,10}", source) else None


def source_text(source: str, names: Mapping[int, str]) -> str:
    """Format the publisher of a subscription: its name and twin id, or the start of its key."""
    return source[:20] if (twin := source_twin(source)) is None else twin_label(twin, names)


def _published(one: dict[str, Any], names: Mapping[int, str]) -> tuple[str, ...]:
    hashing = f"{_amount(one['hashing'], one['hashing_bytes'])} to hash" if one["hashing"] else "nothing"
    here = [_amount(one["objects"], one["bytes"])]
    if "listed_s_ago" in one and one["listed_s_ago"] is None:
        here.append(_UNFINISHED)
    here += [f"{one[name]} {name}" for name in ("unreadable", "archived") if one.get(name)]
    readers = readers_text(one["readers"], names)
    listed = _ago(one.get("listed_s_ago"))
    return "offers", one["bucket"], readers, "", ", ".join(here), hashing, "", listed, one["last_error"]


def _subscribed(one: dict[str, Any], names: Mapping[int, str]) -> tuple[str, ...]:
    left = "" if one["remaining_s"] is None else f", {span_text(one['remaining_s'])} left"
    speed = f"{bytes_text(one['bytes_per_s'])}/s{left}" if one["bytes_per_s"] else ""
    progress = f"{one['percent']:g} %" if one.get("is_total_known", True) else _UNFINISHED
    stored = _amount(one["objects"] + one.get("surplus_objects", 0), one["bytes"] + one.get("surplus_bytes", 0))
    here = [stored, progress]
    here += [f"{one[name]} {text}" for name, text in _COUNTS.items() if one.get(name)]
    here += [f"{bytes_text(one[name])} {text}" for name, text in _SAVINGS.items() if one.get(name)]
    if one.get("trash_objects") or (one.get("trash_days") and one["trash_objects"] == 0):
        here.append(f"{_amount(one['trash_objects'], one['trash_bytes'])} in the trash")
    if one.get("repair") is False:
        here.append("no repair (setting)" if one["repair_origin"] == "setting" else "no repair (created by 0.2.0)")
    pending = [_amount(one["wanted"], one["wanted_bytes"])] if one["wanted"] or one.get("source_hashing") else []
    pending += [f"{one[name]} {text}" for name, text in _PENDING.items() if one.get(name)]
    to_come = ", ".join(pending) or ("nothing known" if one["last_error"] else "nothing")
    ages = {"source": one.get("source_listed_s_ago"), "copy": one.get("verified_s_ago")}
    verified = ", ".join(f"{side} {_ago(age_s)}" for side, age_s in ages.items() if age_s is not None)
    place = f"{one['bucket']} → {one['local_bucket']}"
    source = f"from {source_text(one['source'], names)}"
    return "wants", place, source, one["carrier"], ", ".join(here), to_come, speed, verified, one["last_error"]


def _ago(age_s: float | None) -> str:
    return "" if age_s is None else f"{span_text(age_s)} ago"


def _amount(count: int, size: int) -> str:
    return f"{count} ({bytes_text(size)})"
