"""The released constructors of the parts of durable messages, with their defaults. The real classes require more."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

from rmb_peer.durable import allowance, local_side, parts, queues
from rmb_peer.durable.accepting import intake
from rmb_peer.durable.accounts import Accounts
from rmb_peer.durable.base import LocalSide
from rmb_peer.durable.changes import ChangeWriter
from rmb_peer.durable.ending import outcomes
from rmb_peer.durable.numbering import Numbering
from rmb_peer.durable.quota import Quota
from rmb_peer.durable.receiving import receiver, reports
from rmb_peer.durable.sending import sender
from rmb_peer.endpoint.endpoint import Endpoint
from rmb_peer.former.defaults import at_once, ignore, never, with_defaults
from rmb_peer.queues.database.retrying_store import RetryingStore
from rmb_peer.queues.lists.service_lists import ServiceLists
from rmb_peer.queues.records.journal import Journal
from rmb_peer.registry.base import Registry
from rmb_peer.registry.site_names import SiteNames
from rmb_peer.runtime.former_classes import Adapter

_OUTCOMES: dict[str, Any] = {
    "on_report": ignore,
    "until_room": at_once,
    "still_owed": lambda *_: asyncio.sleep(0, set()),
}
_REPORTS: dict[str, Any] = {"allowed_as": lambda *_: ()}
_RECEIVER: dict[str, Any] = {"is_cancelled": never, "is_held": never, "is_cancelling": never, "redis_sync": None}
_SENDER: dict[str, Any] = {"is_removed": never, "readdressing": None, "names": None}


class Allowance(allowance.Allowance, Adapter):
    """The released constructor."""

    def __init__(self, *arguments: Any, **options: Any) -> None:
        defaults: dict[str, Any] = {"lanes": {}, "on_rejected": ignore}
        super().__init__(*arguments, **with_defaults(options, defaults))


class DurableQueue(queues.DurableQueue, Adapter):
    """The released constructor."""

    def __init__(self, store: RetryingStore) -> None:
        super().__init__(store, Numbering(), is_clock_right=never, release=None)


class Intake(intake.Intake, Adapter):
    """The released constructor."""

    def __init__(
        self,
        queue: queues.DurableQueue,
        quota: Quota,
        writer: ChangeWriter,
        names: SiteNames,
        registry: Registry,
        message_bytes_max: Callable[[], int],
        **options: Any,
    ) -> None:
        defaults: dict[str, Any] = {"accounts": Accounts(registry), "receipts": None}
        super().__init__(queue, quota, writer, names, registry, message_bytes_max, **with_defaults(options, defaults))


class Outcomes(outcomes.Outcomes, Adapter):
    """The released constructor."""

    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **with_defaults(options, _OUTCOMES))


class Reports(reports.Reports, Adapter):
    """The released constructor."""

    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **with_defaults(options, _REPORTS))


class LocalPrograms(local_side.LocalPrograms, Adapter):
    """The released constructor."""

    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(
            *arguments, **with_defaults(options, _OUTCOMES | _REPORTS | {"is_clock_right": never, "redis_sync": None})
        )


class Receiver(receiver.Receiver, Adapter):
    """The released constructor."""

    def __init__(self, *arguments: Any, **options: Any) -> None:
        absent = {"on_fetch": None, "on_batch": ignore, "pieces": None, "outsiders": None, "message_bytes_max": 0}
        super().__init__(*arguments, **with_defaults(options, _RECEIVER | absent))


class Sender(sender.Sender, Adapter):
    """The released constructor."""

    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **with_defaults(options, _SENDER | {"guests": None, "before_transfer": at_once}))


class Durable(parts.Durable, Adapter):
    """The released constructor."""

    def __init__(
        self,
        queue: queues.DurableQueue,
        local: LocalSide,
        endpoint: Endpoint,
        lists: ServiceLists,
        rules: receiver.Rules,
        resolve: Callable[[str], Awaitable[int]],
        journal: Journal,
        metered: bool = False,
        **options: Any,
    ) -> None:
        queue.clock.is_right = endpoint.pool.confirms_clock
        options = with_defaults(options, _RECEIVER | _SENDER | {"give_up": None, "abandon": None, "accounts": None})
        super().__init__(queue, local, endpoint, lists, rules, resolve, journal, metered, **options)
