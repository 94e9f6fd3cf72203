"""The status entries of published and subscribed buckets, as shown by `bridge status`."""

import time
from typing import Any

from rmb_peer.bridges.configuration.bucket_settings import BucketPublication, BucketSubscription
from rmb_peer.bridges.core.object_requests import Listing
from rmb_peer.bridges.errors import Readers
from rmb_peer.bridges.objects.audit import REPLACED, RESTORED
from rmb_peer.bridges.objects.publisher import Publisher
from rmb_peer.bridges.objects.subscriber import BucketFollower
from rmb_peer.bridges.objects.subscriber_db import LEFT
from rmb_peer.direct.core.peers import peer_name
from rmb_peer.protocol.live_sets import listed
from rmb_peer.runtime.display.printable import printable

Status = dict[str, Any]

EXAMPLES = 10
TEXT_BYTES_MAX = 240
"""Maximum number of example objects listed per state, and maximum bytes of each key and reason."""


def of_publisher(publisher: Publisher, readers: Readers) -> Status:
    """Return the `bridge status` entry of a published S3 bucket: its `readers`, object totals and errors."""
    count, size = publisher.bucket.totals()
    return {
        "bucket": publisher.bucket.name,
        "readers": _readers(readers),
        "objects": count,
        "bytes": size,
        "hashing": len(publisher.hashing),
        "hashing_bytes": sum(publisher.hashing.values()),
        **publisher.details(),
        "last_error": publisher.last_error,
        "counts": dict(publisher.counts),
    }


def of_stopped(publication: BucketPublication, why: str) -> Status:
    """Return the status entry of a bucket publication that is starting, or waits to restart after an error."""
    return {
        "bucket": publication.bucket,
        "readers": _readers(publication.readers),
        "objects": 0,
        "bytes": 0,
        "hashing": 0,
        "hashing_bytes": 0,
        "listed_s_ago": None,
        "read_only": publication.read_only,
        "excluded": 0,
        "unreadable": 0,
        "archived": 0,
        "problems": [],
        "last_error": why,
        "counts": {},
    }


def _readers(readers: Readers) -> str | list[int | str]:
    return "everybody" if readers is None else listed(readers)


def of_follower(source: str, follower: BucketFollower) -> Status:
    """Return the `bridge status` entry of a running subscription to a remote S3 bucket: progress, rate and errors.

    `source` is the publisher's display name, and `follower` the object that replicates the bucket.
    """
    totals = follower.notes.totals()
    surplus_objects, surplus_bytes, to_delete = follower.notes.surplus()
    large = follower.large
    on_its_way = 0 if large is None else large[1].done_bytes
    known = totals.wanted_bytes + totals.held_bytes
    rate = follower.rate.per_s(time.monotonic())
    damaged = {f"damaged from {peer_name(twin)}": count for twin, count in follower.sources.wrong.items()}
    left = max(0, totals.wanted_bytes - on_its_way)
    listing = follower.feed.listing or Listing()
    listed_s_ago = follower.feed.listed_s_ago
    verified_s = follower.audit.verified_s
    is_total_known = follower.feed.is_total_known
    percent = round(100 * (totals.held_bytes + on_its_way) / known, 1) if known else 100.0
    return {
        "source": source,
        "bucket": follower.subscription.remote,
        "local_bucket": follower.subscription.local,
        "objects": totals.held,
        "bytes": totals.held_bytes,
        "surplus_objects": surplus_objects,
        "surplus_bytes": surplus_bytes,
        "to_delete": to_delete,
        "wanted": totals.wanted,
        "wanted_bytes": totals.wanted_bytes,
        "left_out": totals.left,
        "percent": percent if is_total_known else 0.0,
        "is_total_known": is_total_known,
        "bytes_per_s": round(rate),
        "remaining_s": round(left / rate) if rate and left and is_total_known else None,
        "is_complete": follower.is_complete,
        "on_its_way": None if large is None else {"key": large[0].key, "bytes": on_its_way, "of_bytes": large[0].size},
        "carrier": "direct link" if follower.sources.has_direct else "relays",
        "last_error": follower.last_error,
        "counts": {**follower.counts, "sidecars": follower.sidecars.written, **damaged},
        "is_settled": follower.is_settled,
        "verified_s_ago": None if verified_s is None else round(time.monotonic() - verified_s, 1),
        "listed_objects": follower.comparison.listed,
        "hashed_bytes": follower.local.hashed_bytes,
        "reused_bytes": follower.reused_bytes,
        "saved_bytes": follower.sources.saved_bytes,
        "source_listed_s_ago": None if listed_s_ago is None else round(listed_s_ago, 1),
        "source_hashing": listing.hashing,
        "source_unreadable": listing.unreadable,
        "source_archived": listing.archived,
        "outdated": follower.notes.outdated(),
        "kept": follower.notes.kept(),
        "held_deletions": follower.deletions.held,
        "replaced": follower.audit.latest.counts[REPLACED],
        "restored": follower.audit.latest.counts[RESTORED],
        "repair": follower.notes.repairs,
        "repair_origin": follower.notes.repair_origin,
        **_trash(follower.subscription, follower.trash.size),
        "problems": _problems(follower, listing),
    }


def _trash(wanted: BucketSubscription, size: tuple[int, int] | None) -> Status:
    count, size_bytes = size or (None, None)
    return {"trash_days": wanted.trash_days, "trash_objects": count, "trash_bytes": size_bytes}


def _problems(follower: BucketFollower, listing: Listing) -> list[dict[str, str]]:
    by_state = {
        "stuck": [(one.key, one.reason) for one in follower.stuck],
        "unreadable": [(one.key, one.reason) for one in listing.problems if not one.is_archived],
        "archived": [(one.key, one.reason) for one in listing.problems if one.is_archived],
        "replaced": [(key, "it has other content in the local bucket") for key in follower.audit.latest.keys[REPLACED]],
        "restored": [(key, "it is a version from the trash") for key in follower.audit.latest.keys[RESTORED]],
        "deletion held": [(key, "max-delete is exceeded") for key in follower.deletions.examples(EXAMPLES)],
        "left out": follower.notes.examples(LEFT, EXAMPLES),
    }
    return [
        {"key": _cut(key), "state": state, "reason": _cut(reason)}
        for state, objects in by_state.items()
        for key, reason in objects[:EXAMPLES]
    ]


def _cut(text: str) -> str:
    data = printable(text).encode()
    return data[:TEXT_BYTES_MAX].decode(errors="ignore") + ("…" if len(data) > TEXT_BYTES_MAX else "")


def of_unknown(wanted: BucketSubscription, why: str) -> Status:
    """Return the `bridge status` entry for `wanted`, a bucket subscription that is not running.

    Such a subscription is still looking for its publisher, or waits to restart. `why` is shown as its error.
    """
    return {
        "source": wanted.source,
        "bucket": wanted.remote,
        "local_bucket": wanted.local,
        "objects": 0,
        "bytes": 0,
        "wanted": 0,
        "wanted_bytes": 0,
        "left_out": 0,
        "percent": 0.0,
        "is_total_known": False,
        "bytes_per_s": 0,
        "remaining_s": None,
        "is_complete": False,
        "on_its_way": None,
        "carrier": "",
        "last_error": why,
        "counts": {},
        "is_settled": False,
        "verified_s_ago": None,
        "source_listed_s_ago": None,
        "repair": wanted.repair,
        "repair_origin": None if wanted.repair is None else "setting",
        **dict.fromkeys(("listed_objects", "hashed_bytes", "outdated", "held_deletions", "replaced"), 0),
        **dict.fromkeys(("reused_bytes", "saved_bytes", "kept", "restored"), 0),
        **dict.fromkeys(("surplus_objects", "surplus_bytes", "to_delete"), 0),
        **dict.fromkeys(("source_hashing", "source_unreadable", "source_archived"), 0),
        **_trash(wanted, None),
        "problems": [],
    }
