"""The receiver's copies of failed one-way messages, which may be the last: a sender drops its own for the quota.

A copy stays until the sender acknowledges the report. It is then deleted, or becomes a dead letter if the sender lacks
the content. So only one of the two sites can retry the message.
"""

from collections.abc import Sequence

from rmb_peer.durable import keys
from rmb_peer.durable.base import Outcome
from rmb_peer.durable.changes import Change
from rmb_peer.durable.endings import Ending, reported_ending, with_warning
from rmb_peer.protocol.pb.durable_pb2 import Message
from rmb_peer.queues.database.retrying_store import RetryingStore

UNTOLD = "its sender may have a dead letter too, so retry only one"
_LAST = "its sender no longer has the content, so retry it here"


async def lacking(store: RetryingStore, twin: int, reports: Sequence[Message]) -> list[str]:
    """At the sender, return the uids of those processed reports from `twin` whose copy is the last."""
    uids = [report.uid for report in reports if report.has_copy]
    marks = await store.call(("MGET", *(f"{keys.LACKING_PREFIX}{twin} {uid}" for uid in uids))) if uids else ()
    return [uid for uid, mark in zip(uids, marks, strict=True) if mark]


def settle_copy(change: Change, outcome: Outcome) -> None:
    """At the receiver, delete or dead-letter the copy that belongs to a report which leaves its queue."""
    report = outcome.record.message
    key = f"{keys.FAILED_PREFIX}{outcome.id.site} {report.uid}"
    change.do("count_failed", key, outcome.id.destination, -1)
    if outcome.error is not None or outcome.is_last_copy:
        bury_copy(change, key, report, _LAST if outcome.is_last_copy else UNTOLD, outcome.record.freed_key)
    else:
        change.do("call", "UNLINK", key)


def bury_copy(change: Change, key: str, report: Message, advice: str, freed_key: bytes = b"") -> None:
    """Turn the copy at `key` into a dead letter. Its retry takes the hashed idempotency key `freed_key` again."""
    ending = reported_ending(report)
    failure = with_warning(f"failed with error {report.error_code}: {report.error_text[:1000]}", ending)
    reason = f"{failure}; {advice}"
    rule = Ending.SECOND_COPY.value if advice == UNTOLD else ending.value
    change.do("bury_failed", key, reason, report.uid, rule.label, freed_key)
    change.dead_bytes += len(reason)  # the trimmer measures the rest
