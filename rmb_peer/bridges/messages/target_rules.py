"""The subscriptions that a bridge rejects, because it could not copy them exactly."""

from collections.abc import Iterable

from rmb_peer.bridges.core.subjects import intersection, mapped
from rmb_peer.bridges.core.succession import Scope
from rmb_peer.bridges.nats.connection import NatsConnection
from rmb_peer.bridges.nats.stream import stream_facts, streams_with


async def why_rejected(connection: NatsConnection, own: Scope, others: Iterable[Scope], *, has_mirrors: bool) -> str:
    """Return why a subscription must not copy, or an empty string. `others` subscribe to the same publisher."""
    if has_mirrors and own.subject.startswith("$KV.") and own.target.startswith("$KV."):
        return (
            "a KV copy from a mirror would keep deleted keys: remove `also-ask`, "
            "and ask the publisher to have this site in its `readers`"
        )
    for other in others:
        if queue := await shared_queue(connection, own, other):
            return (
                f"the subscriptions {own.subject} and {other.subject} would give the work queue {queue} "
                "the same jobs twice: remove one, or narrow its filter"
            )
    return ""


async def shared_queue(connection: NatsConnection, one: Scope, other: Scope) -> str:
    """Return the work queue in which both would store a job under different subjects, or an empty string."""
    both = intersection(one.subject, other.subject)
    if both is None or one.has_same_copies(other):
        return ""
    first, second = [await streams_with(connection, (mapped(s.subject, s.target, both),)) for s in (one, other)]
    for name in first:
        if name in second and (await stream_facts(connection, name)).retention == "workqueue":
            return name
    return ""
