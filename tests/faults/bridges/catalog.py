"""The flows of a campaign and the faults of each. A new flow or fault is registered here."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import partial

from tests.faults.bridges import bucket_faults, faults, jobs, keys, shops, site_faults, trash_flow, values
from tests.faults.bridges.bucket_flow import BucketFlow
from tests.faults.bridges.faults import Fault
from tests.faults.bridges.flows import Flow, StreamFlow


@dataclass(frozen=True, slots=True)
class Track:
    """A flow with its own sequence of faults.

    Attributes:
        flow: is called with the name, the publisher, the subscriber, the seed, and whether the traffic is odd.
        publisher: the site that publishes it. All publishers use the origin's servers.
        rest_s: the longest pause after a fault. Faults that stop shared processes must leave calm times to the others.
    """

    flow: Callable[..., Flow]
    faults: Mapping[str, Fault]
    publisher: str = "publisher"
    needs_s3: bool = False
    rest_s: float = 0.0


TRACKS = {
    # With a window of one second, the target's server does not hide a message that is sent twice.
    "ORDERS": Track(partial(StreamFlow, dedupe_s=1), faults.STREAM, rest_s=40),
    "EVENTS": Track(partial(StreamFlow, dedupe_s=120), faults.STREAM, rest_s=40),
    "reports": Track(BucketFlow, faults.BUCKET | bucket_faults.SERVERS, needs_s3=True),
    "scans": Track(
        partial(BucketFlow, into="archive", overwrite=False), bucket_faults.SETTINGS, needs_s3=True, rest_s=120
    ),
    "photos": Track(partial(BucketFlow, into="archive"), {}, "branch", needs_s3=True),
    "backups": Track(trash_flow.TrashFlow, trash_flow.FAULTS, needs_s3=True, rest_s=40),
    "JOBS": Track(partial(jobs.JobFlow, retentions=("workqueue", "workqueue")), jobs.DURABLE_FAULTS, rest_s=40),
    "TASKS": Track(partial(jobs.JobFlow, retentions=("limits", "workqueue")), jobs.FAULTS, rest_s=40),
    "LOGS": Track(partial(jobs.JobFlow, retentions=("limits", "limits")), jobs.FAULTS, rest_s=40),
    "KV_config": Track(values.ValueFlow, values.FAULTS, rest_s=180),
    "NORTH": Track(shops.ShopFlow, {}),
    "SOUTH": Track(shops.ShopFlow, shops.FAULTS, publisher="branch", rest_s=240),
}
SHARED = keys.FAULTS | faults.SHARED | site_faults.SITES
"""Faults that hit all flows. They occur one at a time."""

_OF_FLOWS = dict.fromkeys(name for track in TRACKS.values() for name in track.faults)
NAMES = (*SHARED, *_OF_FLOWS, faults.ODD_TRAFFIC)
