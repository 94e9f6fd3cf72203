"""Finds the NATS entries that a bridge would refuse, and those whose copies have weaker guarantees.

This needs no running bridge, and changes nothing. What cannot be examined gets a caution, and is never a refusal.
"""

import asyncio
from collections.abc import AsyncIterator, Iterator
from contextlib import aclosing, asynccontextmanager
from dataclasses import dataclass, field
from itertools import chain

from rmb_peer.bridges.configuration.settings import BridgeSettings, SubscriptionSettings
from rmb_peer.bridges.configuration.subscription import Publication
from rmb_peer.bridges.core.limits import why_evicting
from rmb_peer.bridges.core.progress import RANGES_MAX, TOO_MANY_GAPS, Progress
from rmb_peer.bridges.core.records import Record, from_stored
from rmb_peer.bridges.core.start import ALL
from rmb_peer.bridges.core.stores import is_kv_stream
from rmb_peer.bridges.core.subjects import matches, overlap
from rmb_peer.bridges.messages.publications import why_crowding_lease
from rmb_peer.bridges.messages.rhio_copies import NEEDS_START, RhioCopies
from rmb_peer.bridges.messages.stream_record import progress_by_filter
from rmb_peer.bridges.messages.target_copies import why_needs_start
from rmb_peer.bridges.messages.target_rules import why_rejected
from rmb_peer.bridges.nats.connection import CONNECT_S_MAX, JetStreamRefused, NatsConnection, NatsUnavailable
from rmb_peer.bridges.nats.consumers import rivals_for, taken_text
from rmb_peer.bridges.nats.durable import holds_nothing_text
from rmb_peer.bridges.nats.durable_names import is_of_a_bridge
from rmb_peer.bridges.nats.pulls import StreamGone
from rmb_peer.bridges.nats.replicas import why_unreadable
from rmb_peer.bridges.nats.stream import stream_facts, streams_with
from rmb_peer.bridges.nats.stream_cautions import StreamCautions
from rmb_peer.bridges.nats.target import Target
from rmb_peer.bridges.nats.target_fitness import why_unfit
from rmb_peer.bridges.nats.target_reader import StreamPosition
from rmb_peer.bridges.restarts import short
from rmb_peer.bridges.state.positions import open_positions
from rmb_peer.bridges.state.store_note import StoreNote, left_behind_text
from rmb_peer.protocol.errors import OtherError
from rmb_peer.runtime.concurrency.tasks import end_tasks, is_set_within
from rmb_peer.store.library import AWAY

NATS_S_MAX = 60.0
"""Seconds for examining all streams."""

Entry = Publication | SubscriptionSettings


@dataclass
class Findings:
    """What was found for one entry.

    Attributes:
        refusal: why the bridge would not copy it, with the remedy; empty if it would.
        fault: why its status would fail although it is served, with the remedy.
        cautions: why its guarantees are weaker.
        is_new: it is a subscription that is known to have no position.
    """

    refusal: str = ""
    fault: str = ""
    cautions: list[str] = field(default_factory=list)
    is_new: bool = field(default=False, compare=False)


async def examine_streams(settings: BridgeSettings) -> dict[Entry, Findings]:
    """Examine the NATS subscriptions, and the publications, because a subscriber cannot see its source's settings."""
    entries: tuple[Entry, ...] = (*settings.publish, *settings.subscribe)
    found = {entry: Findings(cautions=list(_setting_cautions(settings, entry))) for entry in entries}
    if not found:
        return found
    if settings.subscribe:
        await _examine_positions(settings, found)
    until_s = asyncio.get_running_loop().time() + NATS_S_MAX
    async with _connected(settings) as connection:
        streams = StreamCautions(connection)
        for entry, findings in found.items():
            try:
                async with asyncio.timeout_at(until_s):
                    if isinstance(entry, Publication):
                        config = (await connection.api(f"STREAM.INFO.{entry.stream}"))["config"]
                        findings.refusal = entry.why_lossy(config["retention"]) or why_unreadable(connection, config)
                        findings.cautions += await streams.source_reasons(entry.stream)
                        findings.fault = await _source_fault(connection, entry)
                        if settings.standby and settings.redis is None:
                            findings.fault = findings.fault or why_crowding_lease(config)
                    else:
                        others = (one.scope for one in settings.subscribe if one.source == entry.source)
                        findings.refusal = (
                            findings.refusal
                            or await why_rejected(connection, entry.scope, others, has_mirrors=bool(entry.also))
                            or await _target_refusal(connection, entry, findings)
                        )
                        findings.cautions += await streams.target_reasons(entry.scope.target)
            except (NatsUnavailable, JetStreamRefused, StreamGone, TimeoutError) as error:
                findings.cautions.append(_unknown("its stream", error))
    return found


@asynccontextmanager
async def _connected(settings: BridgeSettings) -> AsyncIterator[NatsConnection]:
    connection = NatsConnection(settings.nats)
    connecting = asyncio.create_task(connection.run())
    try:
        await is_set_within(connection.up, CONNECT_S_MAX)
        yield connection
    finally:
        await end_tasks([connecting])


def _setting_cautions(settings: BridgeSettings, entry: Entry) -> Iterator[str]:
    if settings.standby:
        yield "the bridge runs with `standby`"
    if not isinstance(entry, Publication) and entry.also:
        yield "it reads mirrors (`also-ask`)"


async def _source_fault(connection: NatsConnection, offered: Publication) -> str:
    if not offered.durable:
        return ""
    info = await connection.api(f"STREAM.INFO.{offered.stream}")
    config = info["config"]
    if config["retention"] == "limits":
        return holds_nothing_text(offered.stream)
    if why := why_evicting(config):
        return why
    if config["retention"] == "workqueue" and info["state"]["consumer_count"]:
        for rival in await rivals_for(connection, offered.stream, offered.subject):
            if not is_of_a_bridge(rival, offered.subject):
                return taken_text(offered.stream, rival["name"])
    return ""


async def _target_refusal(connection: NatsConnection, wanted: SubscriptionSettings, findings: Findings) -> str:
    subjects = wanted.scope.target
    names = await streams_with(connection, (subjects,))
    if why := await why_unfit(connection, names, subjects, may_replace=wanted.options.may_replace):
        return why
    if findings.is_new and (why := await _why_needs_start(connection, wanted, names)):
        if wanted.author:
            return why
        findings.cautions.append(f"unless the copies are another publisher's, {why}")  # only the bridge gets the key
    if not (findings.is_new and wanted.author and wanted.options.start == ALL):
        return ""
    copies = RhioCopies()
    targets = [await stream_facts(connection, name) for name in names if not is_kv_stream(name)]
    await copies.search(Target(connection), targets, wanted.author, subjects)
    return NEEDS_START if copies.are_incomplete else ""


async def _why_needs_start(connection: NatsConnection, wanted: SubscriptionSettings, targets: list[str]) -> str:
    scope = wanted.scope

    async def copies_in(target: str) -> AsyncIterator[Record]:
        async with aclosing(Target(connection).messages_since(StreamPosition(target, 0), scope.target)) as messages:
            async for message in messages:
                found = from_stored(message.subject, message.headers, message.payload)
                if found and wanted.author in (None, found[0].author) and matches(scope.subject, found[0].subject):
                    yield found[0]

    return await why_needs_start(connection, targets, wanted.options.start, copies_in)


async def _examine_positions(settings: BridgeSettings, found: dict[Entry, Findings]) -> None:
    try:
        async with open_positions(settings.redis, settings.data) as positions:
            saved = progress_by_filter(await positions.load_all())
            former = await StoreNote(settings.data, settings.redis).left_in(positions)
    except (*AWAY, OtherError, ValueError) as error:
        for wanted in settings.subscribe:
            found[wanted].cautions.append(_unknown("its positions", error))
        return
    for wanted in settings.subscribe:
        findings = found[wanted]
        copies = saved.get((wanted.source, wanted.subject), ())
        related = (saved[one] for one in saved if one[0] == wanted.source and overlap(one[1], wanted.subject))
        has_position = any(progress.is_used for progress in chain.from_iterable(related))  # it may inherit one
        # These positions may be elsewhere: in the former Redis, or in NATS.
        findings.is_new = not (former or settings.standby or has_position)
        if any(progress.is_chained and progress.ranges_ahead >= RANGES_MAX for progress in copies):
            findings.refusal = TOO_MANY_GAPS
        if former and not settings.standby:
            findings.cautions.append(left_behind_text(former))
        if any(_had_other_subjects(progress, wanted.subject) for progress in copies):
            findings.cautions.append("its filter, or what the publisher shares of it, has changed")


def _had_other_subjects(progress: Progress, subject: str) -> bool:
    """Return whether the copied subjects have changed. The mark of a new key or a restore has no other filter."""
    share = progress.coverage.share or (subject,)
    return progress.narrowest is not None or any(mark.filters not in ((), share) for mark in progress.coverage.marks)


def _unknown(what: str, error: Exception) -> str:
    return f"cannot check {what}: {short(str(error)) or 'no response'}"
