"""The service that runs a program, and tells the gateway's status when it has killed that program's children."""

import asyncio
from dataclasses import replace

from rmb_peer.commands.serving.handler import ProgramHandler
from rmb_peer.queues.leasing.worker_reports import KILLED_CHILDREN
from rmb_peer.runtime.concurrency.tasks import end_tasks
from rmb_peer.sdk.errors import ServiceError
from rmb_peer.sdk.handling import Command, HandlerResult, Request
from rmb_peer.sdk.late_handlers import HandlerWatch
from rmb_peer.sdk.reporting import PAUSE_S, write_report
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
            _ProgramCommand(command, handler, workers, description=description, max_attempts=max_attempts)
        )
        self._command = command
        self._has_cut_off = handler.has_cut_off

    async def serve(self) -> None:
        """Serve until `stop` is called."""
        reporting = asyncio.create_task(self._report_kills())
        try:
            await super().serve()
        finally:
            await end_tasks([reporting])

    async def _report_kills(self) -> None:
        await write_report(self._url, KILLED_CHILDREN.forget, self._command)
        while True:
            await self._has_cut_off.wait()
            self._has_cut_off.clear()
            await write_report(self._url, KILLED_CHILDREN.record, self._command)
            await asyncio.sleep(PAUSE_S)
