"""Which subjects the consumers of a NATS stream take. The functions raise the errors of `NatsConnection.api`."""

import shlex
from collections.abc import AsyncIterator, Mapping
from typing import Any

from rmb_peer.bridges.core.subjects import overlap
from rmb_peer.bridges.nats.connection import NatsConnection


async def consumers_of(connection: NatsConnection, stream: str) -> AsyncIterator[dict[str, Any]]:
    """Yield the `CONSUMER.INFO` of each consumer."""
    offset = 0
    while True:
        page = await connection.api(f"CONSUMER.LIST.{stream}", {"offset": offset})
        for consumer in page["consumers"] or ():
            yield consumer
        offset += page["limit"]
        if not page["consumers"] or offset >= page["total"]:
            return


def filters_of(consumer: Mapping[str, Any]) -> list[str]:
    """Return the filters in a `CONSUMER.INFO`."""
    config = consumer["config"]
    return list(config.get("filter_subjects") or [config.get("filter_subject") or ">"])


async def rivals_for(connection: NatsConnection, stream: str, subject: str) -> list[dict[str, Any]]:
    """Return the consumers that take some of `subject`. A work queue allows only one."""
    consumers = consumers_of(connection, stream)
    return [one async for one in consumers if any(overlap(other, subject) for other in filters_of(one))]


def taken_text(stream: str, consumer: str | None) -> str:
    """Return what to do about a work queue's `consumer` of a published subject; `None` if its name is unknown."""
    command = shlex.join(("nats", "consumer", "rm", stream, *filter(None, [consumer])))
    return (
        f"the work queue {stream} has another consumer of these subjects: if local workers need the jobs too, "
        "stop its producers, let it drain, and recreate it as an interest stream or a log; "
        f"after `{command}`, the bridge copies and deletes the jobs, and that consumer's workers get none"
    )
