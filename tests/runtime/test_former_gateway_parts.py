"""The released constructors of a gateway's parts still build them from their released arguments."""

import re
from collections import Counter
from pkgutil import resolve_name
from unittest.mock import MagicMock

import pytest

from rmb_peer.gateway.configuration.config import GatewayConfig
from rmb_peer.queues.lists.quotas import WaitingLimits
from rmb_peer.store.library import open_redis
from tests.runtime.test_former_names import EARLIER, entries

pytestmark = pytest.mark.filterwarnings("ignore::DeprecationWarning")

CLASSES = """
    durable.quota:Allowance durable.queue:DurableQueue durable.intake:Intake durable.outcomes:Outcomes
    durable.reports:Reports durable.local_programs:LocalPrograms durable.receiver:Receiver durable.sender:Sender
    durable.engine:Durable gateway.cancel_command:CancelCommand gateway.durable_setup:DurableMessages
    gateway.inbound:Inbound gateway.outbound:Outbound queues.redis_queues:RedisQueues queues.dequeue:Dequeuer
    queues.quotas:SenderQuotas gateway.name_routing:NameRouting gateway.status:StatusCollector
""".split()  # noqa: SIM905


def argument(name):
    plain = {"config": GatewayConfig(), "bytes_max": 1000, "share_percent": 50, "counts": Counter()}
    plain |= {"redis": open_redis("redis://127.0.0.1:1"), "limits": WaitingLimits()}
    return plain.get(name, MagicMock(message_bytes_max=2**20))


@pytest.mark.parametrize("place", CLASSES)
@pytest.mark.parametrize("by_name", [False, True])
async def test_the_required_arguments_are_enough(place, by_name):
    kind = resolve_name(f"rmb_peer.{place}")
    assert kind.__module__.startswith("rmb_peer.former.")
    released = (f"rmb_peer.{place.partition(':')[0]}", kind.__name__, "")
    parameters = next(entry[3] for entry in entries(EARLIER) if entry[:3] == released)
    first, _, keywords = parameters.strip("()").partition("*")
    positional, named = (
        {name: argument(name) for name in re.findall(r"(\w+)(?:,|$)", one)} for one in (first, keywords)
    )
    built = kind(**positional, **named) if by_name else kind(*positional.values(), **named)
    assert isinstance(built, kind.__base__)
