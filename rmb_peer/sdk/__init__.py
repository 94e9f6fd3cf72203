"""The Python SDK: RPC clients and services, pub/sub and ordered lists, with or without an RMB gateway.

| Name | Purpose |
|---|---|
| `Client`, `SyncClient` | RPC calls through the gateway on a Redis server |
| `Service` | an RPC server behind a gateway; a crash loses no requests |
| `DirectClient` | an RPC client and server that needs no gateway or Redis |
| `Topic`, `TopicMessage`, `TopicGap` | `Client.topic`: publish/subscribe |
| `Order`, `OrderedMessage`, `OrderGap` | `Client.order`: totally ordered messages on every gateway of a group |
| `Call`, `Answer`, `Request`, `Payload` | requests, responses and payloads |
| `Receipt` | the result of `Client.send`, which sends a durable one-way message |
| `CancelResult` | the result of `Client.cancel` for one destination |
| `Row` | `Client.where`: the state of a one-way message at one site |
| `Stream` | `Client.stream`: the parts of a streamed response |
| `PeerPage`, `Peer`, `CommandList`, `OfferedCommand` | the results of `Client.peers` and `Client.commands` |
| `ServiceError`, `RetryLater` | raised by a handler to return an error, or to get the request again |
| `CallError` and its subclasses, `StoreUnavailable`, `RelayUnavailable` | errors |

Names are imported lazily, so a Redis client never loads the direct client's cryptography libraries.
"""

from importlib import import_module
from typing import TYPE_CHECKING

from rmb_peer.runtime.distribution import is_client_only

if TYPE_CHECKING:
    from rmb_peer.protocol.discovery import CommandList as CommandList
    from rmb_peer.protocol.discovery import OfferedCommand as OfferedCommand
    from rmb_peer.protocol.discovery import Peer as Peer
    from rmb_peer.protocol.discovery import PeerPage as PeerPage
    from rmb_peer.queues.codec.cancel_messages import CancelResult as CancelResult
    from rmb_peer.queues.codec.tracking import Row as Row
    from rmb_peer.sdk.calls import Answer as Answer
    from rmb_peer.sdk.calls import Call as Call
    from rmb_peer.sdk.calls import Outcome as Outcome
    from rmb_peer.sdk.client import Client as Client
    from rmb_peer.sdk.direct import DirectClient as DirectClient
    from rmb_peer.sdk.durable import Receipt as Receipt
    from rmb_peer.sdk.errors import BadAnswer as BadAnswer
    from rmb_peer.sdk.errors import CallError as CallError
    from rmb_peer.sdk.errors import GatewayError as GatewayError
    from rmb_peer.sdk.errors import MessageExpired as MessageExpired
    from rmb_peer.sdk.errors import NoAnswer as NoAnswer
    from rmb_peer.sdk.errors import NotTaken as NotTaken
    from rmb_peer.sdk.errors import OrderGap as OrderGap
    from rmb_peer.sdk.errors import RelayError as RelayError
    from rmb_peer.sdk.errors import RelayUnavailable as RelayUnavailable
    from rmb_peer.sdk.errors import RemoteError as RemoteError
    from rmb_peer.sdk.errors import RetryLater as RetryLater
    from rmb_peer.sdk.errors import RmbSdkError as RmbSdkError
    from rmb_peer.sdk.errors import ServiceError as ServiceError
    from rmb_peer.sdk.errors import StoreUnavailable as StoreUnavailable
    from rmb_peer.sdk.errors import UnknownTwin as UnknownTwin
    from rmb_peer.sdk.handling import Request as Request
    from rmb_peer.sdk.order import Order as Order
    from rmb_peer.sdk.order import OrderedMessage as OrderedMessage
    from rmb_peer.sdk.payloads import Payload as Payload
    from rmb_peer.sdk.service import Service as Service
    from rmb_peer.sdk.streams import Stream as Stream
    from rmb_peer.sdk.sync import SyncClient as SyncClient
    from rmb_peer.sdk.topic_reading import TopicGap as TopicGap
    from rmb_peer.sdk.topic_reading import TopicMessage as TopicMessage
    from rmb_peer.sdk.topics import Topic as Topic

_ERRORS = (
    "BadAnswer", "CallError", "GatewayError", "MessageExpired", "NoAnswer", "NotTaken", "OrderGap", "RelayError",
    "RelayUnavailable", "RemoteError", "RetryLater", "RmbSdkError", "ServiceError", "StoreUnavailable", "UnknownTwin",
)  # fmt: skip
_DISCOVERY = {"CommandList", "OfferedCommand", "Peer", "PeerPage"}
_MODULES = {
    "Answer": "calls",
    "Call": "calls",
    "CancelResult": "cancelling",
    "Client": "client",
    "DirectClient": "direct",
    "Order": "order",
    "OrderedMessage": "order",
    "Outcome": "calls",
    "Payload": "payloads",
    "Receipt": "durable",
    "Request": "handling",
    "Row": "tracking",
    "Service": "service",
    "Stream": "streams",
    "SyncClient": "sync",
    "Topic": "topics",
    "TopicGap": "topic_reading",
    "TopicMessage": "topic_reading",
    **dict.fromkeys(_ERRORS, "errors"),
}
_MISSING = {"DirectClient"} if is_client_only() else set()  # so that `import *` works
__all__ = sorted((_MODULES.keys() | _DISCOVERY) - _MISSING)


def __getattr__(name: str) -> object:
    if name in _DISCOVERY:
        return getattr(import_module("rmb_peer.protocol.discovery"), name)
    if name not in _MODULES:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(import_module(f"rmb_peer.sdk.{_MODULES[name]}"), name)


def __dir__() -> list[str]:
    return __all__
