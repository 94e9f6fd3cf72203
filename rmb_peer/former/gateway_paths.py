"""The released constructors of the parts that carry a gateway's messages, with their defaults."""

import asyncio
import time
from collections.abc import Awaitable, Callable
from typing import Any

from rmb_peer.endpoint.checks import Arrival
from rmb_peer.endpoint.endpoint import Endpoint
from rmb_peer.former.defaults import at_once, ignore, never, with_defaults
from rmb_peer.gateway.access_control.known_commands import KnownCommands
from rmb_peer.gateway.cancellation import cancel_command
from rmb_peer.gateway.cancellation.cancel_marks import CancelMarks
from rmb_peer.gateway.cancellation.cancelled import Cancelled
from rmb_peer.gateway.configuration.config import GatewayConfig
from rmb_peer.gateway.features import durable_setup
from rmb_peer.gateway.monitoring import status
from rmb_peer.gateway.monitoring.command_calls import CommandCalls
from rmb_peer.gateway.receiving import inbound
from rmb_peer.gateway.receiving.dead_letter_quota import DeadLetterQuota
from rmb_peer.gateway.receiving.incoming_openings import IncomingOpenings
from rmb_peer.gateway.sending import name_routing, outbound
from rmb_peer.gateway.sending.outbox_writer import OutboxWriter
from rmb_peer.gateway.sending.pending import PendingRequests
from rmb_peer.protocol.groups import Groups
from rmb_peer.queues.base import LocalQueues
from rmb_peer.queues.dead.dead_letters import DeadLetterLimits
from rmb_peer.queues.lists.cancel_search import CancelSearch
from rmb_peer.queues.records.journal import Journal
from rmb_peer.registry.base import Registry
from rmb_peer.registry.group_members import GroupMembers
from rmb_peer.registry.live_groups import groups_without_pins
from rmb_peer.registry.site_names import SiteNames
from rmb_peer.runtime.former_classes import Adapter


class CancelCommand(cancel_command.CancelCommand, Adapter):
    """The released constructor, and the methods that `Cancelled` has now."""

    def __init__(
        self,
        search: CancelSearch,
        tasks: asyncio.TaskGroup,
        journal: Journal,
        permits: Callable[[int, str], bool],
        earlier_requests: Callable[[], Awaitable[None]],
        *,
        marks: CancelMarks | None = None,
        **options: Any,
    ) -> None:
        defaults: dict[str, Any] = {
            "cancelled": Cancelled(marks or CancelMarks(), journal),
            "end_stream": never,
            "end_durable": at_once,
            "earlier_durable": at_once,
            "remove_replaced": lambda *_: asyncio.sleep(0, False),
            "on_removed": ignore,
            "on_cancelled": ignore,
        }
        super().__init__(search, tasks, journal, permits, earlier_requests, **with_defaults(options, defaults))

    def is_marked(self, twin: int, uid: str) -> bool:
        """See `Cancelled.has`."""
        return self._cancelled.has(twin, uid)

    def drops(self, request: Arrival) -> bool:
        """See `Cancelled.drops`."""
        return self._cancelled.drops(request)


class DurableMessages(durable_setup.DurableMessages, Adapter):
    """The released constructor."""

    def __init__(
        self,
        config: GatewayConfig,
        endpoint: Endpoint,
        queues: durable_setup.Queues,
        writer: OutboxWriter,
        names: SiteNames,
        registry: Registry,
        journal: Journal,
        permits: Callable[[int, str], bool],
        known: KnownCommands | None,
        **options: Any,
    ) -> None:
        local = durable_setup.local_side(config, endpoint, queues, names, registry, journal)
        defaults: dict[str, Any] = {"local": local, "is_cancelled": never, "is_cancelling": never, "is_held": never}
        options = with_defaults(options, defaults)
        super().__init__(config, endpoint, queues, writer, names, registry, journal, permits, known, **options)


class Inbound(inbound.Inbound, Adapter):
    """The released constructor."""

    def __init__(
        self,
        endpoint: Endpoint,
        queues: LocalQueues,
        remembered: PendingRequests,
        writer: OutboxWriter,
        tasks: asyncio.TaskGroup,
        journal: Journal,
        known: KnownCommands | None = None,
        letters: DeadLetterQuota | None = None,
        names: SiteNames | None = None,
        **options: Any,
    ) -> None:
        defaults: dict[str, Any] = {
            "name_of": ignore if names is None else names.peek_name,
            "streams": None,
            "openings": IncomingOpenings(endpoint, journal, CommandCalls(time.time, never)),
            "is_cancelled": never,
            "takes_frame": never,
            "on_queued": ignore,
            "on_partner_response": ignore,
        }
        letters = letters or DeadLetterQuota(DeadLetterLimits())
        super().__init__(
            endpoint, queues, remembered, writer, tasks, journal, known, letters, **with_defaults(options, defaults)
        )


class Outbound(outbound.Outbound, Adapter):
    """The released constructor."""

    def __init__(
        self,
        endpoint: Endpoint,
        queues: LocalQueues,
        remembered: PendingRequests,
        writer: OutboxWriter,
        uid_key: bytes,
        journal: Journal,
        names: SiteNames | None = None,
        tasks: asyncio.TaskGroup | None = None,
        **options: Any,
    ) -> None:
        groups = None if names is None else _without_groups(names)
        options = with_defaults(options, {"streams": None, "durable": None, "groups": groups, "on_response": ignore})
        super().__init__(endpoint, queues, remembered, writer, uid_key, journal, names, tasks, **options)


class StatusCollector(status.StatusCollector, Adapter):
    """The released constructor."""

    def __init__(self, **options: Any) -> None:
        absent: dict[str, Any] = dict.fromkeys(("store_clock", "call", "app_problems"))
        super().__init__(
            **with_defaults(options, absent | {"rollbacks": int, "doubtful_leases": dict, "save_next": ignore})
        )


class NameRouting(name_routing.NameRouting, Adapter):
    """The released constructor."""

    def __init__(self, names: SiteNames, *arguments: Any, **options: Any) -> None:
        defaults: dict[str, Any] = {"groups": _without_groups(names)}
        super().__init__(names, *arguments, **with_defaults(options, defaults))


def _without_groups(names: SiteNames) -> GroupMembers:
    return GroupMembers(Groups, groups_without_pins(), names)
