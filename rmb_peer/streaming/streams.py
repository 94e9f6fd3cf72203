"""The gateway's interface to streamed responses."""

import asyncio
from collections.abc import Callable

from rmb_peer.endpoint.checks import Arrival
from rmb_peer.endpoint.endpoint import Endpoint
from rmb_peer.monitoring import prometheus
from rmb_peer.protocol.names import STREAM_UID_PREFIX
from rmb_peer.queues.records.journal import Journal
from rmb_peer.streaming.caller_side import CallerSide, Recall
from rmb_peer.streaming.service_side import Outbox, ServiceSide
from rmb_peer.streaming.store import StreamStore
from rmb_peer.streaming.wire import Wire, is_ack


class Streams:
    """Both ends of a gateway's streams.

    Attributes:
        sent: the streams of local services.
        received: the streams of local callers.
    """

    def __init__(
        self,
        endpoint: Endpoint,
        store: StreamStore,
        outbox: Outbox,
        recall: Recall,
        name_of: Callable[[int], str | None],
        tasks: asyncio.TaskGroup,
        journal: Journal,
    ) -> None:
        """Create both ends; `resume` must follow before the gateway sends or receives.

        Args:
            endpoint: sends the frames.
            store: holds the state of the streams.
            outbox: deletes the outbox entries of acknowledged parts.
            recall: looks up pending requests by uid.
            name_of: returns a twin's site name, if it is known.
            tasks: owns one task per open stream.
            journal: records the start and the end of each stream.
        """
        self._wire = Wire(endpoint)
        self._store = store
        self.sent = ServiceSide(self._wire, store, outbox, tasks, journal, endpoint.gate.guests.share)
        self.received = CallerSide(self._wire, store, recall, name_of, tasks, journal)
        endpoint.gate.watch(self.sent.wake, self.sent.review)
        endpoint.gate.watch(self.received.wake)

    async def resume(self) -> None:
        """Reopen the streams of an earlier run."""
        await self.sent.resume()
        await self.received.resume()

    async def run(self) -> None:
        """Keep the Redis connection of the streams until cancelled."""
        try:
            await asyncio.Future()
        finally:
            await self._store.close()

    def expects(self, uid: str, twin: int) -> bool:
        """Return whether a response from `twin`, whose envelope has this `uid`, belongs to an open stream.

        Other frames must not be decompressed. If they are not compressed, `on_frame` still needs them: the first frame
        opens a stream, and a frame of an ended stream gets a reply. Gateways do not compress frames.
        """
        if not uid.startswith(STREAM_UID_PREFIX):
            return False
        uid = uid.removeprefix(STREAM_UID_PREFIX)
        return self.received.is_open(twin, uid) or self.sent.is_open(twin, uid)

    def on_frame(self, arrival: Arrival) -> None:
        """Handle and settle a response or error whose uid starts with `STREAM_UID_PREFIX`.

        The frame is parsed only if its sender is the other end of the stream.
        """
        uid = arrival.envelope.uid.removeprefix(STREAM_UID_PREFIX)
        if arrival.kind != "response" or not arrival.payload:
            self._wire.counts["frame not sent" if arrival.source.twin == 0 else "frame unusable"] += 1
        elif not is_ack(arrival.payload):
            self.received.on_frame(arrival, uid)
            return
        elif not self.sent.is_open(arrival.source.twin, uid):
            self._wire.counts["frame of no stream"] += 1
        elif (frame := self._wire.parse(arrival.payload, "ack")) is not None:
            self.sent.on_ack(arrival.source, uid, frame.ack)
        arrival.settle()

    def metrics(self) -> list[str]:
        """Return the metrics of streams as Prometheus text lines."""
        sides: list[prometheus.Sample] = [
            ({"side": "service"}, len(self.sent)),
            ({"side": "caller"}, len(self.received)),
        ]
        events: list[prometheus.Sample] = [({"event": name}, n) for name, n in sorted(self._wire.counts.items())]
        return [
            *prometheus.family("rmb_gateway_streams", "gauge", "Open streamed responses.", sides),
            *prometheus.family("rmb_gateway_stream_events_total", "counter", "Events of streamed responses.", events),
        ]
