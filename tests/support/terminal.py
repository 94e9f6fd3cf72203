"""A shell line in a terminal of its own."""

import asyncio
import os
import signal
from asyncio.subprocess import DEVNULL, STDOUT
from contextlib import suppress

from tests.support.waiting import PATIENCE_S, until


class Terminal:
    """All output goes to one file. A pipeline fails if any of its commands does."""

    @classmethod
    async def start(cls, line, directory, variables, log, words=None):
        """Run `line` in a shell, or run the equivalent `words` without one."""
        self = cls()
        self.line, self.log = line, log
        with log.open("wb") as output:
            # With the trap, the shell outlives Ctrl-C and waits until its commands have shut down.
            self.process = await asyncio.create_subprocess_exec(
                *(words or ("bash", "-o", "pipefail", "-c", f"trap : INT; {line}")),
                cwd=directory,
                env=variables,
                stdin=DEVNULL,
                stdout=output,
                stderr=STDOUT,
                start_new_session=True,
            )
        return self

    @property
    def output(self):
        return self.log.read_text(errors="replace")

    @property
    def runs(self):
        return self.process.returncode is None

    def __str__(self):
        return f"$ {self.line}\n{self.output[-2000:]}[exit code {self.process.returncode}]"

    async def end(self):
        """The exit code; None if it does not end."""
        with suppress(TimeoutError):
            await asyncio.wait_for(self.process.wait(), PATIENCE_S)
        return self.process.returncode

    async def until(self, ready):
        """Wait until it has printed this text, or until this async function returns true. It must not fail before."""

        async def is_ready():
            has_ended = not self.runs
            result = ready in self.output if isinstance(ready, str) else await ready()
            assert result or not has_ended, f"ended before it was ready: {self}"
            return result

        try:
            await until(is_ready)
        except TimeoutError:
            raise AssertionError(f"not ready ({ready}): {self}") from None

    async def stop(self):
        """Press Ctrl-C, and kill whatever that leaves. Return whether Ctrl-C was enough."""
        if not self.runs:
            return True
        self._signal(signal.SIGINT)
        has_ended = await self.end() is not None
        self._signal(signal.SIGKILL)
        await self.process.wait()
        return has_ended

    def _signal(self, number):
        with suppress(ProcessLookupError):
            os.killpg(self.process.pid, number)
