"""A request handler that runs a program: its output is the response, and a nonzero exit code an error."""

import logging
import os
import time
from collections.abc import Sequence
from dataclasses import dataclass

from rmb_peer.commands.serving.conversions import environment_for, error_of
from rmb_peer.commands.serving.program import run_program
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.sdk.errors import ServiceError
from rmb_peer.sdk.handling import Request
from rmb_peer.sdk.payloads import Payload

_LOG = get_logger("serve")


@dataclass(frozen=True, slots=True)
class ProgramHandler:
    """A request handler that runs a program for each request.

    Attributes:
        program: the command and its arguments; run without a shell.
        timeout_s: time limit for one run.
        output_bytes_max: maximum response size.
        schema: the content type of responses. If None, it is detected from each response.
        variables: names of secret environment variables to pass to the program. By default, `RMB_` secrets are
            withheld.
    """

    program: Sequence[str]
    timeout_s: float
    output_bytes_max: int
    schema: str | None
    variables: Sequence[str] = ()

    async def __call__(self, request: Request) -> Payload:
        """Run the program for `request` and return its output. Cancelling kills the program.

        Raises:
            ServiceError: the program failed.
        """
        event(_LOG, logging.DEBUG, "program started", uid=request.uid, source=request.source)
        begin = time.monotonic()
        result = await run_program(
            self.program,
            request.payload,
            environment_for(request, os.environb, self.variables),
            timeout_s=self.timeout_s,
            output_bytes_max=self.output_bytes_max,
        )
        ms = round((time.monotonic() - begin) * 1000, 3)
        event(
            _LOG, logging.DEBUG, "program ended", uid=request.uid, ending=result.ending.value, code=result.code, ms=ms,
            bytes=len(result.output),
        )  # fmt: skip
        error = error_of(result)
        if error is not None:
            raise ServiceError(*error)
        return Payload(result.output, self.schema)
