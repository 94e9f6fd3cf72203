"""The one log line that each connection leaves at each of its ends."""

import logging
import time
from dataclasses import dataclass

from rmb_peer.connections.connection import Reset
from rmb_peer.connections.pipes import Pipe
from rmb_peer.runtime.logs import event


class LogLine:
    """Create it when a connection is attempted, and call `write` once, however that ends.

    Attributes:
        sent_bytes: bytes from the local client or server, for the other site.
        received_bytes: bytes from the other site.
    """

    def __init__(self, log: logging.Logger, site: int | str, command: str, **fields: object) -> None:
        """`site` is the other site: its name if that is known, or else its twin id."""
        self._log = log
        self._fields = {"site": str(site), "command": command, **fields}
        self._began_s = time.monotonic()
        self.sent_bytes = self.received_bytes = 0

    def write(self, error: Reset | None, failure: str = "connection reset") -> None:
        """Log `connection closed`, or with an error the event `failure`."""
        fields = self._fields | {
            "seconds": round(time.monotonic() - self._began_s, 3),
            "sent_bytes": self.sent_bytes,
            "received_bytes": self.received_bytes,
        }
        if error is None:
            event(self._log, logging.INFO, "connection closed", **fields)
        else:
            event(self._log, error.log_level, failure, **fields, code=error.code, reason=str(error))


@dataclass(frozen=True, slots=True)
class CountedPipe:
    """A pipe that adds its bytes to a log line."""

    pipe: Pipe
    line: LogLine

    async def read(self, bytes_max: int) -> bytes:
        data = await self.pipe.read(bytes_max)
        self.line.sent_bytes += len(data)
        return data

    async def write(self, data: bytes) -> None:
        self.line.received_bytes += len(data)
        await self.pipe.write(data)

    def write_end(self) -> None:
        self.pipe.write_end()
