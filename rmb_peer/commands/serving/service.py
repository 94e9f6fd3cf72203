"""The service that runs a program for each request."""

from dataclasses import replace

from rmb_peer.commands.serving.handler import ProgramHandler
from rmb_peer.protocol.names import HTTP_SCHEMA
from rmb_peer.sdk.errors import ServiceError
from rmb_peer.sdk.handling import Command, HandlerResult, Request
from rmb_peer.sdk.late_handlers import HandlerWatch
from rmb_peer.sdk.service import Service
from rmb_peer.sdk.stream_handlers import PartSink


class _ProgramCommand(Command):
    """A command whose last attempt ends with the program's own error code."""

    async def answer(
        self, request: Request, sink: PartSink | None = None, watch: HandlerWatch | None = None
    ) -> HandlerResult:
        result = await super().answer(request, sink, watch)
        cause = result.retry and result.retry.__cause__
        return replace(result, error=(cause.code, cause.text)) if isinstance(cause, ServiceError) else result


class ProgramService(Service):
    """A service with one command, which a program handles."""

    def __init__(
        self,
        redis_url: str,
        command: str,
        handler: ProgramHandler,
        *,
        workers: int,
        lease_s: float,
        retries: int,
        description: str | None,
        max_attempts: int | None = None,
    ) -> None:
        super().__init__(redis_url, lease_s=lease_s, retries=retries, stop_grace_s=None)  # --timeout ends each program
        self._commands.add(
            _ProgramCommand(
                command,
                handler,
                workers,
                description=description,
                max_attempts=max_attempts,
                accepts_http=handler.schema == HTTP_SCHEMA,
            )
        )
