"""The settings with which a bridge runs while some of its site names have no twin yet."""

from collections.abc import Iterator, Mapping
from dataclasses import replace

from rmb_peer.bridges.configuration.fields import BadSetting
from rmb_peer.bridges.configuration.settings import BridgeSettings, WaitingEntry
from rmb_peer.bridges.configuration.subscription import Publication
from rmb_peer.protocol.live_sets import TwinSet, listed


def without_placeholders(settings: BridgeSettings, names: Mapping[int, str]) -> BridgeSettings:
    """Return the settings without the made-up twin ids in `names`, and with their entries listed as `waiting`.

    A subscription is left out. A durable publication stays, because its consumer keeps the messages for the reader.
    """
    buckets = settings.buckets
    if buckets is not None:
        buckets = replace(buckets, subscribe=tuple(one for one in buckets.subscribe if one.twin not in names))
    return replace(
        settings,
        publish=tuple(_with_known_readers(one, names) for one in settings.publish),
        subscribe=tuple(one for one in settings.subscribe if one.twin not in names),
        buckets=buckets,
        waiting=tuple(_waiting(settings, names)),
    )


def check_new_names(running: BridgeSettings, changed: BridgeSettings) -> None:
    """Raise `BadSetting` if a reload would replace something that works with an entry that waits, as a typo does."""
    added = [one for one in changed.waiting if one not in running.waiting]
    stopped = set(_working(running)).difference(_working(changed))
    if added and stopped:
        raise BadSetting(
            f"cannot resolve the site name {added[0].name}, and the change would stop {min(stopped)}: "
            "compare the name with `rmb-peer peers`; if it is right, reload the removal first and then add the name"
        )


def _working(settings: BridgeSettings) -> Iterator[str]:
    """Describe each subscription, and each reader of a durable publication."""
    for publication in settings.publish:
        if publication.durable and publication.readers is not None:
            for reader in listed(publication.readers):
                yield f"the durable publication {publication.subject} in {publication.stream} for reader {reader}"
    for subscription in settings.subscribe:
        yield f"the subscription {subscription.subject} of {subscription.source}"
    for bucket in settings.buckets.subscribe if settings.buckets else ():
        yield f"the subscription {bucket.remote} of {bucket.source} into {bucket.local}/{bucket.prefix}"


def _waiting(settings: BridgeSettings, names: Mapping[int, str]) -> Iterator[WaitingEntry]:
    for publication in settings.publish:
        for name in _awaited_readers(publication, names):
            yield WaitingEntry(name, f"the durable publication {publication.subject}", needs_nats=True)
    for subscription in settings.subscribe:
        if subscription.twin is not None and subscription.twin in names:
            yield WaitingEntry(names[subscription.twin], f"the subscription {subscription.subject}", needs_nats=True)
    for bucket in settings.buckets.subscribe if settings.buckets else ():
        if bucket.twin is not None and bucket.twin in names:
            yield WaitingEntry(names[bucket.twin], f"the subscription {bucket.remote}", needs_nats=False)


def _awaited_readers(publication: Publication, names: Mapping[int, str]) -> list[str]:
    readers = publication.readers if publication.durable else None
    return sorted(names[twin] for twin in readers or () if twin in names)


def _with_known_readers(publication: Publication, names: Mapping[int, str]) -> Publication:
    readers = publication.readers
    awaited = _awaited_readers(publication, names)
    if readers is None or not awaited:
        return publication
    if isinstance(readers, TwinSet):
        guests = frozenset(one for one in readers.live if one.word not in awaited)
        readers = TwinSet(readers.ids.difference(names), guests)
    else:
        readers = readers.difference(names)
    return replace(publication, readers=readers, awaits_reader=True)
