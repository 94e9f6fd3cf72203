"""Sends the requests that open connections for programs on the local socket. Nothing of them is stored."""

import asyncio
import uuid
from collections.abc import Hashable
from dataclasses import dataclass
from functools import partial

from rmb_peer.connections.core.frames import End, Kind, message_head
from rmb_peer.connections.switch import Send
from rmb_peer.endpoint.checks import Arrival
from rmb_peer.endpoint.drafts import Draft
from rmb_peer.endpoint.endpoint import Endpoint
from rmb_peer.gateway.receiving.inbound import STALE_RECORD_CODES
from rmb_peer.gateway.sending.envelopes import request_envelope
from rmb_peer.protocol.errors import OtherError, RefusedByRelay, RmbError
from rmb_peer.protocol.names import check_command
from rmb_peer.protocol.pb.envelope_pb2 import Envelope
from rmb_peer.queues.codec.messages import incoming_response, parse_request
from rmb_peer.queues.records.journal import Journal
from rmb_peer.registry.name_queue import NameQueue
from rmb_peer.registry.site_names import SiteNames

WAITING_MAX = 16_384
"""Maximum number of openings that wait for a response."""

_FIELD_MAX = 4096
"""The length at which each field of a response is cut, so that it fits into a message."""


@dataclass(slots=True)
class _Opening:
    program: Hashable
    send: Send
    end: End
    uid: str
    outcome: "asyncio.Future[Arrival | RmbError] | None" = None


class OutgoingOpenings:
    """Holds each opening until its response, or until its program withdraws it. The program has the timeout."""

    def __init__(self, endpoint: Endpoint, names: SiteNames, journal: Journal, tasks: asyncio.TaskGroup) -> None:
        self._endpoint = endpoint
        self._journal = journal
        self._unresolved = NameQueue(names, self._resolved, tasks.create_task)
        self._waiting: dict[bytes, _Opening] = {}

    def from_program(self, program: Hashable, send: Send, kind: Kind, end: End, body: memoryview) -> None:
        """Send or withdraw an opening."""
        if kind is Kind.FORGET and end.id in self._waiting:
            self._withdraw(end.id)
        elif kind is Kind.OPEN and end.id not in self._waiting:
            opening = self._waiting[end.id] = _Opening(program, send, end, str(uuid.uuid4()))
            try:
                self._start(opening, bytes(body))
            except RmbError as error:
                self._finish(opening, error)

    def program_ended(self, program: Hashable) -> None:
        """Withdraw the openings of a program."""
        for id_ in [id_ for id_, opening in self._waiting.items() if opening.program == program]:
            self._withdraw(id_)

    def _start(self, opening: _Opening, entry: bytes) -> None:
        request = parse_request(entry)
        site = request.sites[0]
        self._journal.note(opening.uid, "taken", ref=request.reference, cmd=request.command, dst=[site])
        check_command(request.command)
        if len(self._waiting) > WAITING_MAX:
            raise OtherError(f"{WAITING_MAX} connections are being opened: try again later")
        envelope = request_envelope(request, opening.uid, 0)
        envelope.once = opening.end.id
        if isinstance(site, int):
            self._send(opening, envelope, site)
        elif not self._unresolved.busy(site) and (twin := self._unresolved.names.peek_destination(site)):
            self._send(opening, envelope, twin)
        else:
            self._unresolved.put(site, (opening, envelope))

    async def _resolved(self, held: list[tuple[_Opening, Envelope]], twin: int | RmbError) -> None:
        for opening, envelope in held:
            if isinstance(twin, RmbError):
                self._finish(opening, twin)
            elif opening.end.id in self._waiting:
                self._send(opening, envelope, twin)

    def _send(self, opening: _Opening, envelope: Envelope, twin: int) -> None:
        envelope.destination.twin = twin
        draft = Draft(envelope, lambda reached: self._journal.note(envelope.uid, str(reached), twin=twin))
        opening.outcome = self._endpoint.request(draft, lambda reply: reply)
        opening.outcome.add_done_callback(
            lambda done: None if done.cancelled() else self._finish(opening, done.result())
        )

    def _withdraw(self, id_: bytes) -> None:
        opening = self._waiting.pop(id_)
        self._journal.note(opening.uid, "cancelled")
        if opening.outcome is not None:
            opening.outcome.cancel()

    def _finish(self, opening: _Opening, outcome: Arrival | RmbError) -> None:
        if self._waiting.pop(opening.end.id, None) is None:
            return
        note = partial(self._journal.note, opening.uid)
        payload = b""
        schema = None
        error = None
        if isinstance(outcome, RmbError):
            source = "0" if isinstance(outcome, RefusedByRelay) else ""
            error = (outcome.code, str(outcome)[:_FIELD_MAX])
            note("not-sent", code=error[0], why=error[1])
        elif outcome.kind == "error":
            source = str(outcome.source.twin)
            error = outcome.envelope.error.code, outcome.envelope.error.message[:_FIELD_MAX]
            note("answered-error", source=source, code=error[0], text=error[1])
            if error[0] in STALE_RECORD_CODES:
                self._endpoint.renew_record(outcome.source.twin)
        else:
            source = str(outcome.source.twin)
            payload = outcome.payload[:_FIELD_MAX]
            schema = outcome.envelope.schema[:_FIELD_MAX]
            note("answered", source=source)
        entry = incoming_response(
            reference=None, payload=payload, source=source, schema=schema, timestamp_s=0, error=error
        )
        opening.send(message_head(Kind.RESPONSE, opening.end), entry)
