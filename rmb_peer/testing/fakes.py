"""Clients that run a service's handlers in this process, for tests without a network."""

import asyncio
import hashlib
import shutil
import tempfile
import time
import uuid
from collections.abc import AsyncGenerator, Sequence
from dataclasses import replace
from datetime import datetime
from pathlib import Path
from typing import cast

from rmb_peer.protocol.cancellation import CANCELLED, CANCELLED_TEXT
from rmb_peer.queues.codec.cancel_messages import CancelResult
from rmb_peer.queues.codec.tracking import Row
from rmb_peer.sdk.calls import TIMEOUT_S_DEFAULT, Answer, Call, Outcome, check_timeout
from rmb_peer.sdk.cancelling import CANCEL_S_DEFAULT, check_in_order, checked_cancellation
from rmb_peer.sdk.client import Client
from rmb_peer.sdk.durable import DurableMessage, Receipt
from rmb_peer.sdk.errors import NOT_FOUND, CallError, NoAnswer, ServiceError, call_error
from rmb_peer.sdk.files import size_of
from rmb_peer.sdk.handling import HandlerResult, Request
from rmb_peer.sdk.payloads import Payload
from rmb_peer.sdk.pending_calls import Caller
from rmb_peer.sdk.service import Service
from rmb_peer.sdk.sync import SyncClient
from rmb_peer.sdk.tracking import checked_query
from rmb_peer.testing.sent_messages import SentMessage, SentMessages

_CALLER = 1
_NAMED_SITE = 2
_UNUSED_URL = "redis://localhost"


class FakeClient(Caller):
    """Stands in for a `Client` in `call`, `call_many`, `send`, `cancel` and `where`.

    Every site has the commands of one service.
    Each request runs once, and `send` waits for its handler. A retry is error 503, and an unknown command 404.
    A handler gets a temporary copy of a message's file, which `close` deletes.
    """

    def __init__(self, service: Service, *, source_name: str | None = None, like_gateway: bool = False) -> None:
        """Use the handlers of `service`, which need not run. They see `source_name` as the caller's site.

        With `like_gateway`, a repeated key runs once, and a message for a later time waits for `run_scheduled`.
        Without it, every message runs at once.
        """
        self._like_gateway = like_gateway
        self._commands = service.on(_UNUSED_URL)._commands
        self._source_name = source_name
        self._sent = SentMessages()
        self._files: tempfile.TemporaryDirectory[str] | None = None

    async def outcomes(
        self, calls: Sequence[Call], *, timeout_s: float = TIMEOUT_S_DEFAULT
    ) -> AsyncGenerator[Outcome, None]:
        check_timeout(timeout_s)
        runs = (self._outcome(site, self._request(call, timeout_s), timeout_s) for call in calls for site in call.twins)
        for outcome in await asyncio.gather(*runs):
            yield outcome

    async def send_message(self, message: DurableMessage, *, timeout_s: float = TIMEOUT_S_DEFAULT) -> Receipt:
        """Run the message's handler, unless it is a repeat or its time is still to come.

        Unlike a real client, report a duplicate and raise an error at any `wait`, so that a test sees them.
        """
        check_timeout(timeout_s)
        call = message._call
        request = replace(self._request(call, message._keep_s), one_way=True, key=message._keys.get("key"))
        sent = SentMessage(call.twins[0], request, message.not_before, message.replace)
        if message.file is not None:
            self._attach(sent, message.file)
        if not (self._like_gateway or message.replace or message.supersede):
            await self._finish(sent, timeout_s)
            return Receipt(request.uid, "finished")
        self._check_like_gateway()
        try:
            first = self._sent.add(sent, message._keep_s, supersedes=message.supersede)
        except ServiceError as error:
            raise _error(sent.site, error.code, error.text, is_local=True) from None
        differs = first.content != sent.content
        message.receipt = Receipt(request.uid, "delivered", first is not sent, payload_differs=differs)
        awaits_end = message.wait == "finished"
        is_due = first.due_s <= time.time() + (timeout_s if awaits_end else 0)
        can_finish = is_due if first.run is None else first.run.done() or awaits_end
        if can_finish:
            await self._finish(first, timeout_s, is_repeat=first is not sent)
            message.receipt = replace(message.receipt, stage="finished")
        elif awaits_end:
            raise message.overdue(timeout_s)
        return message.receipt

    @property
    def scheduled(self) -> list[SentMessage]:
        """The messages that wait for their time, earliest first. Each has `site`, `not_before` and `request`."""
        return self._sent.waiting()

    async def run_scheduled(self, until: datetime | None = None, *, timeout_s: float = TIMEOUT_S_DEFAULT) -> None:
        """Run the messages in `scheduled`: all, or those that are due at `until`. Each has `timeout_s`.

        Raises:
            CallError: a handler has failed. Later messages still wait.
        """
        for message in self.scheduled:
            is_due = until is None or message.due_s <= until.timestamp()
            if is_due and message in self.scheduled:  # a handler may have cancelled it
                await self._finish(message, timeout_s)

    async def cancel(
        self,
        uid: str | None = None,
        *,
        key: str | None = None,
        sites: Sequence[int | str] = (),
        command: str | None = None,
        timeout_s: float = CANCEL_S_DEFAULT,
        in_order: bool = False,
    ) -> list[CancelResult]:
        """Cancel a message of `send`, like `Client.cancel`."""
        check_timeout(timeout_s)
        self._check_like_gateway()
        checked_cancellation(uid, key, sites, command)
        if in_order:
            key = check_in_order(uid, key, sites, command)
            results = [self._sent.cancel_in_order(site, key) for site in dict.fromkeys(sites)]
        elif uid is not None:
            results = [self._sent.cancel_uid(uid)]
        else:
            results = [self._sent.cancel_key(site, key) for site in dict.fromkeys(sites)]
        return [replace(one, site=_NAMED_SITE) if isinstance(one.site, str) else one for one in results]

    async def where(
        self,
        key: str | None = None,
        *,
        states: Sequence[str] = (),
        sites: Sequence[int | str] = (),
        command: str | None = None,
        older_than_s: float = 0,
        timeout_s: float = TIMEOUT_S_DEFAULT,
    ) -> AsyncGenerator[Row, None]:
        """Yield the state of the messages of `send`, like `Client.where`.

        A message is "delivered" while its handler runs, and never "waiting".
        """
        self._check_like_gateway()
        for row in self._sent.rows(checked_query(key, states, sites, command, older_than_s, timeout_s)):
            yield row

    async def close(self) -> None:
        self._commands.close()
        if self._files is not None:
            self._files.cleanup()
            self._files = None

    def _attach(self, message: SentMessage, file: Path) -> None:
        size_of(file)
        self._files = self._files or tempfile.TemporaryDirectory(prefix="rmb-fake-")
        copy = shutil.copyfile(file, Path(self._files.name, message.request.uid))
        message.request = replace(message.request, file=copy)
        with copy.open("rb") as content:
            message.file_hash = hashlib.file_digest(content, "sha256").digest()

    def _check_like_gateway(self) -> None:
        if not self._like_gateway:
            advice = "to replace, cancel or find one, pass like_gateway=True"
            raise ValueError(f"this fake runs every message at once: {advice}")

    async def _finish(self, message: SentMessage, timeout_s: float, *, is_repeat: bool = False) -> None:
        """Run a message's handler unless it has started, wait for it, and raise its error."""
        run = message.run or message.start(asyncio.create_task(self._outcome(message.site, message.request, timeout_s)))
        await asyncio.wait([run])
        if run.cancelled():
            raise _error(message.site, CANCELLED, CANCELLED_TEXT, is_local=True)
        if isinstance(outcome := run.result(), CallError):
            raise _error(message.site, outcome.code, outcome.text, is_local=True) if is_repeat else outcome

    def _request(self, call: Call, life_s: float) -> Request:
        return Request(
            str(_CALLER), call.command, call.payload.data, call.payload.schema, call.tag, uuid.uuid4().hex,
            int(time.time() + life_s), traceparent=call.traceparent, source_name=self._source_name,
        )  # fmt: skip

    async def _outcome(self, site: int | str, request: Request, timeout_s: float) -> Outcome:
        twin, name = _twin_and_name(site)
        result = HandlerResult(Payload(b""), (NOT_FOUND, f"the service has no command {request.command!r}"))
        if command := self._commands.get(request.command):
            try:
                result = await asyncio.wait_for(command.answer(request), timeout_s)
            except TimeoutError:
                return NoAnswer(f"no response within {timeout_s:g} s", twin=twin, name=name)
        if result.error is not None:
            return _error(site, *result.error)
        return Answer(twin, str(twin), request.command, result.payload.data, result.payload.schema, 0.0, name=name)


class FakeSyncClient(SyncClient):
    """Stands in for a `SyncClient`, like `FakeClient`."""

    def __init__(self, service: Service, *, source_name: str | None = None, like_gateway: bool = False) -> None:
        super().__init__(_UNUSED_URL)
        self._fake = FakeClient(service, source_name=source_name, like_gateway=like_gateway)
        self._client = cast(Client, self._fake)

    @property
    def scheduled(self) -> list[SentMessage]:
        """The messages that wait for their time; see `FakeClient.scheduled`."""
        return self._fake.scheduled

    def run_scheduled(self, until: datetime | None = None, *, timeout_s: float = TIMEOUT_S_DEFAULT) -> None:
        """Run the messages that wait for their time; see `FakeClient.run_scheduled`."""
        all_s = timeout_s * len(self.scheduled)
        self._wait(lambda _: self._fake.run_scheduled(until, timeout_s=timeout_s), timeout_s, all_s)


def _twin_and_name(site: int | str) -> tuple[int, str | None]:
    return (_NAMED_SITE, site) if isinstance(site, str) else (site, None)


def _error(site: int | str, code: int, text: str, *, is_local: bool = False) -> CallError:
    twin, name = _twin_and_name(site)
    return call_error("" if is_local else str(twin), code, text, twin, 0.0, name)
