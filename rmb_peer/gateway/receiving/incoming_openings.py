"""Hands the requests that open connections to services on the local socket, and knows when those have stopped."""

import asyncio
import os
import time
from collections.abc import Hashable
from contextlib import suppress
from dataclasses import dataclass, field
from typing import NamedTuple

from rmb_peer.connections.core.frames import ID_BYTES, SCHEMA, End, Kind, message_head, worker_id
from rmb_peer.connections.switch import Send
from rmb_peer.endpoint.answers import Answer, ErrorAnswer
from rmb_peer.endpoint.checks import Arrival
from rmb_peer.endpoint.endpoint import Endpoint
from rmb_peer.endpoint.in_flight_limit import InFlightLimit
from rmb_peer.gateway.builtin_commands.offered_commands import read_offered
from rmb_peer.gateway.monitoring.command_calls import NOT_TAKEN, CommandCalls, failure_of
from rmb_peer.protocol.errors import NoRoom
from rmb_peer.protocol.names import NEED_WORKER
from rmb_peer.protocol.pb.envelope_pb2 import Envelope
from rmb_peer.queues.codec.messages import MalformedMessage, parse_response
from rmb_peer.queues.leasing.leases import LeaseList
from rmb_peer.queues.lists.no_worker import NO_WORKER, NO_WORKER_TEXT
from rmb_peer.queues.received.formats import name_of
from rmb_peer.queues.records.journal import Journal
from rmb_peer.registry.persistent_cache import Call
from rmb_peer.runtime.concurrency.single_waiter_event import SingleWaiterEvent
from rmb_peer.runtime.lru import Lru
from rmb_peer.store.library import AWAY

SERVICES_MAX = 4096
OPENING_BYTES_MAX = 4096
UNANSWERED_MAX = 8192
UNANSWERED_BYTES_MAX = 8 * 2**20

TOGETHER_S = 1.0
"""Seconds for which a caller's overlapping openings go to the same service, so that they keep their order."""

LOOK_EVERY_S = 2.0
"""Minimum seconds between two looks for the workers that only Redis reaches."""

_STOPPED = 503, "the service or its gateway has stopped: try again; the request was not run"

_UNSUPPORTED = 501
"""A service's code for an opening that the caller should repeat as an ordinary request."""


class _Opening(NamedTuple):
    request: Envelope
    entry: bytes


@dataclass(slots=True, eq=False)
class _Service:
    program: Hashable
    send: Send
    end: End
    takes_openings: bool = False
    chosen_s: float = 0
    unanswered: dict[bytes, _Opening] = field(default_factory=dict)


def is_opening(arrival: Arrival) -> bool:
    """Return whether a message is a request for a connection, and fits the socket."""
    request = arrival.envelope
    has_schema = arrival.kind == "request" and request.schema == SCHEMA
    return has_schema and not request.stream and arrival.size_bytes <= OPENING_BYTES_MAX


def _mark(request: Envelope) -> str:
    return name_of(str(request.source.twin), request.uid)


class IncomingOpenings:
    """The services on the socket, by their worker id and command. `Inbound` has checked what it passes here."""

    def __init__(self, endpoint: Endpoint, journal: Journal, calls: CommandCalls) -> None:
        """`calls` gets the result of each opening."""
        self._calls = calls
        self._endpoint = endpoint
        self._journal = journal
        self._services: dict[tuple[str, str], _Service] = {}
        self._stopped: Lru[tuple[str, str], bool] = Lru(SERVICES_MAX)
        self._limit = InFlightLimit(UNANSWERED_MAX, UNANSWERED_BYTES_MAX, endpoint.gate.guests.share)
        self._latest: Lru[tuple[int, str], tuple[_Service, bytes, float]] = Lru(SERVICES_MAX)
        """By caller and command: the service and id of the latest opening, and since when that service gets them."""
        self._listed: set[str] = set()
        """The commands that also have workers elsewhere. All their workers share the list."""
        self._is_used = SingleWaiterEvent()

    async def run(self, call: Call) -> None:
        """Follow the workers in Redis while openings arrive, until cancelled."""

        def is_known(lease: LeaseList) -> bool:
            service = self._services.get((lease.worker, lease.command))
            return self.has_stopped(lease) or (service is not None and service.takes_openings)

        while True:
            await self._is_used.wait()
            self._is_used.clear()
            with suppress(*AWAY):  # other parts of the gateway report a Redis outage
                offered = await read_offered(call, is_known)
                self._listed = {offer.command for offer in offered.commands if offer.workers}
            await asyncio.sleep(LOOK_EVERY_S)

    def has_stopped(self, lease: LeaseList) -> bool:
        """Return whether a worker takes no more requests, although its heartbeat may not have expired."""
        return bool(self._stopped.get((lease.worker, lease.command)))

    def takes(self, arrival: Arrival) -> bool:
        """Return whether a message is an opening that needs no list. One that may wait for a service needs it."""
        request = arrival.envelope
        if not is_opening(arrival) or NEED_WORKER not in request.tags or not self._takers(request.request.command):
            return False
        self._is_used.set()
        return request.request.command not in self._listed

    def is_served(self, command: str | None = None) -> bool:
        """Return whether a service takes the openings for `command`, or for any command, from the socket."""
        return any(one.takes_openings and command in (None, one.end.command) for one in self._services.values())

    def hand_over_after(self, delay_s: float, request: Envelope, entry: bytes) -> None:
        """Call `hand_over` after a delay, during which the opening counts as unanswered."""
        twin = request.source.twin

        def go_on() -> None:
            self._limit.leave(len(entry), sender=twin)
            self.hand_over(request, entry)

        if self._limit.enter(len(entry), sender=twin):
            asyncio.get_running_loop().call_later(delay_s, go_on)
        else:
            self._endpoint.refuse(NoRoom(twin), request)

    def hand_over(self, request: Envelope, entry: bytes) -> None:
        """Pass an opening to one of its services, or reject it. `entry` is what the list would have held."""
        twin = request.source.twin
        command = request.request.command
        now_s = time.monotonic()
        self._calls.began(command, _mark(request), request.expiration)
        if not (takers := self._takers(command)):
            self._calls.ended(_mark(request), NOT_TAKEN)
            self._endpoint.refuse(ErrorAnswer(NO_WORKER, NO_WORKER_TEXT.format(command)), request)
            return
        if not self._limit.enter(len(entry), sender=twin):
            self._calls.cancelled(_mark(request))
            self._endpoint.refuse(NoRoom(twin), request)
            return
        service, id_, since_s = self._latest.get((twin, command)) or (takers[0], b"", 0)
        if not (service.takes_openings and id_ in service.unanswered and now_s - since_s < TOGETHER_S):
            service = min(takers, key=lambda taker: (len(taker.unanswered), taker.chosen_s))
            service.chosen_s = since_s = now_s
        service.unanswered[id_ := os.urandom(ID_BYTES)] = _Opening(request, entry)
        self._latest.put((twin, command), (service, id_, since_s))
        service.send(message_head(Kind.OPEN, service.end._replace(id=id_)), entry)

    def from_program(self, program: Hashable, send: Send, kind: Kind, end: End, body: memoryview) -> None:
        """Handle a service's announcement or response."""
        service = self._services.get(key := (end.uid, end.command))
        if kind in (Kind.RUNS, Kind.ACCEPTS):
            has_room = kind is Kind.ACCEPTS or len(self._services) < SERVICES_MAX
            if service is None and has_room and worker_id(body) == end.uid:
                self._services[key] = _Service(program, send, end, kind is Kind.ACCEPTS)
                self._stopped.drop(key)
            return
        if service is None or service.program != program:
            return
        if kind is Kind.STOPS:
            service.takes_openings = False
            self._stopped.put(key, True)
        elif kind is Kind.RESPONSE and end.id in service.unanswered:
            self._respond(service, end.id, bytes(body))
        if not service.unanswered and self._stopped.get(key):
            del self._services[key]

    def program_ended(self, program: Hashable) -> None:
        """Forget the services of a program, and reject their unanswered openings."""
        for key, service in list(self._services.items()):
            if service.program == program:
                del self._services[key]
                self._stopped.put(key, True)
                for id_ in list(service.unanswered):
                    self._reject(self._take_back(service, id_).request, *_STOPPED)

    def _takers(self, command: str) -> list[_Service]:
        return [
            service for service in self._services.values() if service.takes_openings and service.end.command == command
        ]

    def _take_back(self, service: _Service, id_: bytes) -> _Opening:
        opening = service.unanswered.pop(id_)
        self._limit.leave(len(opening.entry), sender=opening.request.source.twin)
        return opening

    def _respond(self, service: _Service, id_: bytes, entry: bytes) -> None:
        if not entry and not service.takes_openings:
            self.hand_over(*self._take_back(service, id_))
            return
        request = self._take_back(service, id_).request
        try:
            response = parse_response(entry)
        except MalformedMessage:
            self._reject(request, 502, "the service could not read the request")
            return
        if response.error is not None:
            self._reject(request, *response.error)
        else:
            self._calls.ended(_mark(request), None, by_worker=True)
            self._journal.note(request.uid, "reply-taken", twin=request.source.twin)
            self._endpoint.respond(Answer(response.payload, response.schema), request)

    def _reject(self, request: Envelope, code: int, text: str) -> None:
        """Pass on a service's error. One about the opening itself, such as 429, says nothing about the server."""
        if code != _UNSUPPORTED and (failure := failure_of(code)):
            self._calls.ended(_mark(request), failure, by_worker=True)
        else:
            self._calls.cancelled(_mark(request))
        self._endpoint.refuse(ErrorAnswer(code, text), request)
