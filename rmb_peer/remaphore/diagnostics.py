"""Error and log lines on stderr, formatted as by the Go implementation of remaphore (spec remaphore 15, 16)."""

import sys
import time

from rmb_peer.remaphore.core import durations
from rmb_peer.remaphore.core.text import to_bytes, without_controls


class StderrWriter:
    """A writer of diagnostic lines to stderr that escapes control characters."""

    def __init__(self, program: str) -> None:
        self._program = program

    def log(self, text: str | bytes) -> None:
        """Write a log line, prefixed with the local time."""
        self._write(time.strftime("%Y/%m/%d %H:%M:%S "), text)

    def log_age(self, sent_ns: int) -> None:
        """Log the age of a signal that ends a wait, from one hour on: it may have been meant for an earlier run."""
        if (hours := int(durations.seconds(time.time_ns() - sent_ns) // 3600)) > 0:
            self.log(f"Using a signal that was sent {hours}h ago; --retention limits how far to look back")

    def error(self, text: str | bytes) -> None:
        """Write a fatal error as `<program>: ERROR: <text>`."""
        self._write(f"{self._program}: ERROR: ", text)

    def say(self, text: str | bytes) -> None:
        """Write a usage or progress message as `<program>: <text>`."""
        self._write(f"{self._program}: ", text)

    def _write(self, front: str, text: str | bytes) -> None:
        raw = text if isinstance(text, bytes) else to_bytes(text)
        line = front.encode() + without_controls(raw, keep="\n\t") + b"\n"
        if sys.stderr is None:
            return  # closed by the parent process
        try:
            sys.stderr.buffer.write(line)
            sys.stderr.buffer.flush()
        except OSError:
            return  # a broken stderr must not change the program's behaviour
