"""The released constructors of the relay's parts. Each passes defaults for what the current class requires."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any, Self

from relay.connections.connection import WebSocketConnection
from relay.connections.interfaces import LinkProtocol, Peer
from relay.connections.session_log import SessionLog
from relay.connections.websocket import ClientSocket
from relay.delivery.delivery import MailboxDelivery
from relay.delivery.presence import ALONE, Presence
from relay.delivery.sessions import Sessions
from relay.delivery_setup import no_payers
from relay.directory.contacts import ContactBook
from relay.federation.inbound.gate import PostGate
from relay.http.server import PublicServer
from relay.limits.senders import Via
from relay.mailboxes.base import ENTRIES_MAX, Mailboxes
from relay.monitoring.metrics import Metrics
from relay.monitoring.readiness import ReadinessCheck
from relay.processes.control import SupervisorConnection, WorkerInfo
from relay.routing.exchange import Exchange
from relay.routing_rules import Refusal
from relay.signin.membership import AdmissionControl
from rmb_peer.protocol.heartbeat import KeepaliveSettings
from rmb_peer.protocol.twin import Twin
from rmb_peer.registry.lookup import TwinLookup
from rmb_peer.runtime.configuration.reloads import ReloadResult
from rmb_peer.runtime.former_classes import Adapter
from rmb_peer.store.topology import Topology


class Readiness(ReadinessCheck, Adapter):
    """The `ReadinessCheck` of a relay without a network."""

    def __init__(
        self, probe: Callable[[], Awaitable[float]], clock: Callable[[], float], topology: Topology | None = None
    ) -> None:
        super().__init__(probe, clock, topology, is_retired=lambda: False, is_displaced=lambda: False)


class Control(SupervisorConnection, Adapter):
    """A `SupervisorConnection` that reloads nothing by default."""

    def __init__(
        self,
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
        own_metrics: Callable[[], bytes],
        stop: Callable[[], None],
        *,
        reload: Callable[[], ReloadResult] = ReloadResult,
    ) -> None:
        super().__init__(reader, writer, own_metrics, stop, reload=reload)

    @classmethod
    async def open(
        cls,
        place: WorkerInfo,
        own_metrics: Callable[[], bytes],
        stop: Callable[[], None],
        *,
        reload: Callable[[], ReloadResult] = ReloadResult,
    ) -> Self:
        """Open the control channel on the inherited socket."""
        return await super().open(place, own_metrics, stop, reload=reload)


class Delivery(MailboxDelivery, Adapter):
    """A `MailboxDelivery` that by default has no other processes, no quotas and no partners."""

    def __init__(
        self,
        mailboxes: Mailboxes,
        sessions: Sessions,
        metrics: Metrics,
        *,
        entries_max: int = ENTRIES_MAX,
        presence: Presence = ALONE,
        siblings: int = 0,
        payers: Callable[[bytes, Via | None], str] = no_payers,
        crowded_bytes: int = 0,
        stalled: Callable[[], int] = lambda: 0,
    ) -> None:
        super().__init__(
            mailboxes,
            sessions,
            metrics,
            entries_max=entries_max,
            presence=presence,
            siblings=siblings,
            payers=payers,
            partner_of=None,
            crowded_bytes=crowded_bytes,
            stalled=stalled,
        )


class Connection(WebSocketConnection, Adapter):
    """A `WebSocketConnection` that reports neither its pongs nor its replacement."""

    def __init__(
        self,
        socket: ClientSocket,
        peer: Peer,
        speak: Callable[[WebSocketConnection], LinkProtocol],
        *,
        rhythm: KeepaliveSettings,
        metrics: Metrics,
    ) -> None:
        super().__init__(socket, peer, speak, rhythm=rhythm, metrics=metrics, on_pong=None, on_displaced=None)


class Server(PublicServer, Adapter):
    """A `PublicServer` that by default has no provisional twins and no network."""

    def __init__(
        self,
        exchange: Exchange,
        sessions: Sessions,
        mailboxes: Mailboxes,
        gate: PostGate,
        *,
        rhythm: KeepaliveSettings,
        message_bytes_max: int,
        direct_s_max: float,
        well_known: dict[str, Any],
        admits: TwinLookup,
        session_log: SessionLog,
        membership: AdmissionControl,
        body_s: float,
        confirm: Callable[[Twin, str | None], Awaitable[Refusal | None]] | None = None,
        contacts: ContactBook | None = None,
    ) -> None:
        super().__init__(
            exchange,
            sessions,
            mailboxes,
            gate,
            rhythm=rhythm,
            message_bytes_max=message_bytes_max,
            direct_s_max=direct_s_max,
            well_known=well_known,
            admits=admits,
            session_log=session_log,
            membership=membership,
            body_s=body_s,
            confirm=confirm,
            contacts=contacts,
            on_pong=None,
        )
