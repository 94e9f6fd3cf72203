"""The former `gateway.cancel_setup`. A gateway now creates its handler of `rmb.cancel` in `gateway/message_path.py`."""

import asyncio
from collections.abc import Callable

from rmb_peer.endpoint.endpoint import Endpoint
from rmb_peer.former.gateway_paths import CancelCommand
from rmb_peer.gateway.receiving.inbound import Inbound
from rmb_peer.protocol.cancellation import CANCEL_COMMAND
from rmb_peer.queues.lists.cancel_search import CancelSearch
from rmb_peer.queues.records.journal import Journal


def accept_cancellations(
    endpoint: Endpoint,
    inbound: Inbound,
    search: CancelSearch,
    tasks: asyncio.TaskGroup,
    journal: Journal,
    permits: Callable[[int, str], bool],
) -> CancelCommand:
    """Register and return the handler of `rmb.cancel`. Await its `load` before the endpoint runs."""
    command = CancelCommand(
        search,
        tasks,
        journal,
        lambda twin, name: twin == endpoint.who.twin_id or permits(twin, name),
        inbound.wait_for_earlier_messages,
    )
    endpoint.on_request(CANCEL_COMMAND, command.answer)
    inbound.is_cancelled = command.drops
    return command
