"""Finds the entries that are outside the *trusted setup*: the one to which no serious known limit applies.

This needs no running bridge, and changes nothing. What cannot be examined is a reason too, and never an error.
"""

import asyncio
from collections.abc import Awaitable, Iterator

from rmb_peer.bridges.configuration.bucket_settings import BucketSubscription
from rmb_peer.bridges.configuration.settings import BridgeSettings, SubscriptionSettings
from rmb_peer.bridges.configuration.subscription import Publication
from rmb_peer.bridges.core.progress import Progress
from rmb_peer.bridges.messages.stream_record import progress_by_filter
from rmb_peer.bridges.nats.connection import CONNECT_S_MAX, JetStreamRefused, NatsConnection, NatsUnavailable
from rmb_peer.bridges.nats.cursor import StreamGone
from rmb_peer.bridges.nats.trusted_streams import TrustedStreams
from rmb_peer.bridges.restarts import short
from rmb_peer.bridges.s3.store import S3Store, StoreError
from rmb_peer.bridges.state.positions import load_all, open_positions
from rmb_peer.bridges.state.store_note import StoreNote, left_behind_text
from rmb_peer.protocol.errors import OtherError
from rmb_peer.runtime.concurrency.tasks import end_tasks, is_set_within
from rmb_peer.store.library import AWAY

NATS_S_MAX = 60.0
"""Seconds for examining all streams."""

Entry = Publication | SubscriptionSettings | BucketSubscription
Reasons = dict[Entry, list[str]]
"""Why each entry is outside the trusted setup. The list is empty for one that is inside."""


async def examine_streams(settings: BridgeSettings) -> Reasons:
    """Examine the NATS subscriptions, and the publications, because a subscriber cannot see its source's settings."""
    if not (settings.publish or settings.subscribe):
        return {}
    at_nats = await _nats_reasons(settings)
    of_positions = await _position_reasons(settings) if settings.subscribe else {}
    return {
        entry: [*_setting_reasons(settings, entry), *of_positions.get(entry, ()), *reasons]
        for entry, reasons in at_nats.items()
    }


async def examine_buckets(settings: BridgeSettings, bucket: str | None) -> Reasons:
    """Examine the subscriptions whose remote or local bucket is `bucket`, or all if it is `None`."""
    if settings.buckets is None:
        return {}
    chosen = [one for one in settings.buckets.subscribe if bucket in (None, one.remote, one.local)]
    targets = list({one.local for one in chosen if not one.trash_days})
    store = S3Store(settings.buckets.login)
    try:
        found = await asyncio.gather(*(_versioning_reasons(store, target) for target in targets))
    finally:
        await store.close()
    of_target = dict(zip(targets, found, strict=True))
    return {
        one: [*_setting_reasons(settings, one), *(() if one.trash_days else of_target[one.local])] for one in chosen
    }


def _setting_reasons(settings: BridgeSettings, entry: Entry) -> Iterator[str]:
    if settings.standby:
        yield "the bridge runs with `standby`"
    if not isinstance(entry, Publication) and entry.also:
        yield "it reads mirrors (`also-ask`)"


async def _versioning_reasons(store: S3Store, bucket: str) -> list[str]:
    try:
        is_versioned = await store.is_versioned(bucket)
    except StoreError as error:
        return [_unknown(f"the versioning of {bucket} (s3:GetBucketVersioning)", error)]
    if is_versioned:
        return []
    return [f"versioning is off in {bucket}, so a deleted or replaced copy cannot be restored: set `trash-days`"]


async def _nats_reasons(settings: BridgeSettings) -> Reasons:
    until_s = asyncio.get_running_loop().time() + NATS_S_MAX

    async def in_time(examining: Awaitable[list[str]]) -> list[str]:
        try:
            async with asyncio.timeout_at(until_s):
                return await examining
        except (NatsUnavailable, JetStreamRefused, StreamGone, TimeoutError) as error:
            return [_unknown("its stream", error)]

    connection = NatsConnection(settings.nats)
    streams = TrustedStreams(connection)
    connecting = asyncio.create_task(connection.run())
    found: Reasons = {}
    try:
        await is_set_within(connection.up, CONNECT_S_MAX)
        for offered in settings.publish:
            found[offered] = await in_time(streams.source_reasons(offered.stream))
        for wanted in settings.subscribe:
            found[wanted] = await in_time(streams.target_reasons(wanted.options.target_subject or wanted.subject))
    finally:
        await end_tasks([connecting])
    return found


async def _position_reasons(settings: BridgeSettings) -> Reasons:
    try:
        async with open_positions(settings.redis, settings.data) as positions:
            saved = progress_by_filter(await load_all(positions))
            former = await StoreNote(settings.data, settings.redis).left_in(positions)
    except (*AWAY, OtherError, ValueError) as error:
        return {wanted: [_unknown("its positions", error)] for wanted in settings.subscribe}
    found: Reasons = {}
    for wanted in settings.subscribe:
        found[wanted] = [left_behind_text(former)] if former and not settings.standby else []
        copies = saved.get((wanted.source, wanted.subject), ())
        if any(_had_other_subjects(progress, wanted.subject) for progress in copies):
            found[wanted].append("its filter, or what the publisher shares of it, has changed")
    return found


def _had_other_subjects(progress: Progress, subject: str) -> bool:
    """Return whether the copied subjects have changed. The mark of a new key or a restore has no other filter."""
    share = progress.coverage.share or (subject,)
    return progress.narrowest is not None or any(mark.filters not in ((), share) for mark in progress.coverage.marks)


def _unknown(what: str, error: Exception) -> str:
    return f"cannot check {what}: {short(str(error)) or 'no response'}"
