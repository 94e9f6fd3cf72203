"""Clients that run a service's handlers in this process, for tests without a network."""

import asyncio
import time
import uuid
from collections.abc import AsyncGenerator, Sequence
from dataclasses import replace
from typing import cast

from rmb_peer.sdk.calls import TIMEOUT_S_DEFAULT, Answer, Call, Outcome, check_timeout
from rmb_peer.sdk.client import Client
from rmb_peer.sdk.durable import DurableMessage, Receipt
from rmb_peer.sdk.errors import NOT_FOUND, CallError, NoAnswer, call_error
from rmb_peer.sdk.handling import HandlerResult, Request
from rmb_peer.sdk.payloads import Payload
from rmb_peer.sdk.pending_calls import Caller
from rmb_peer.sdk.service import Service
from rmb_peer.sdk.sync import SyncClient

_CALLER = 1
_NAMED_SITE = 2
_UNUSED_URL = "redis://localhost"


class FakeClient(Caller):
    """Stands in for a `Client` in `call`, `call_many` and `send`. Every site has the commands of one service.

    Each request runs once, and `send` waits for its handler. A retry is error 503, and an unknown command 404.
    """

    def __init__(self, service: Service, *, source_name: str | None = None) -> None:
        """Use the handlers of `service`, which need not run. They see `source_name` as the caller's site."""
        self._commands = service.on(_UNUSED_URL)._commands
        self._source_name = source_name

    async def outcomes(
        self, calls: Sequence[Call], *, timeout_s: float = TIMEOUT_S_DEFAULT
    ) -> AsyncGenerator[Outcome, None]:
        check_timeout(timeout_s)
        runs = (self._outcome(site, self._request(call, timeout_s), timeout_s) for call in calls for site in call.twins)
        for outcome in await asyncio.gather(*runs):
            yield outcome

    async def send_message(self, message: DurableMessage, *, timeout_s: float = TIMEOUT_S_DEFAULT) -> Receipt:
        """Run the message's handler. Unlike a real client, raise its error at any `wait`, so that a test sees it."""
        call = message._call
        request = replace(self._request(call, message._keep_s), one_way=True, key=message._keys.get("key"))
        outcome = await asyncio.create_task(self._outcome(call.twins[0], request, check_timeout(timeout_s)))
        if isinstance(outcome, CallError):
            raise outcome
        return Receipt(request.uid, "finished")

    async def close(self) -> None:
        self._commands.close()

    def _request(self, call: Call, life_s: float) -> Request:
        return Request(
            str(_CALLER), call.command, call.payload.data, call.payload.schema, call.tag, uuid.uuid4().hex,
            int(time.time() + life_s), traceparent=call.traceparent, source_name=self._source_name,
        )  # fmt: skip

    async def _outcome(self, site: int | str, request: Request, timeout_s: float) -> Outcome:
        twin, name = (_NAMED_SITE, site) if isinstance(site, str) else (site, None)
        result = HandlerResult(Payload(b""), (NOT_FOUND, f"the service has no command {request.command!r}"))
        if command := self._commands.get(request.command):
            try:
                result = await asyncio.wait_for(command.answer(request), timeout_s)
            except TimeoutError:
                return NoAnswer(f"no response within {timeout_s:g} s", twin=twin, name=name)
        if result.error is not None:
            return call_error(str(twin), *result.error, twin, 0.0, name)
        return Answer(twin, str(twin), request.command, result.payload.data, result.payload.schema, 0.0, name=name)


class FakeSyncClient(SyncClient):
    """Stands in for a `SyncClient`, like `FakeClient`."""

    def __init__(self, service: Service, *, source_name: str | None = None) -> None:
        super().__init__(_UNUSED_URL)
        self._client = cast(Client, FakeClient(service, source_name=source_name))
