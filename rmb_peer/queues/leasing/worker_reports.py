"""What workers report about their commands, for the gateway's status."""

from typing import NamedTuple

from rmb_peer.queues import keys
from rmb_peer.store.full import Call

LISTED_MAX = 10


class ReportedCommands(NamedTuple):
    """An expiring sorted set of commands, scored by Redis's Unix time of their last report.

    Attributes:
        key: its name.
        kept_s: seconds for which a report counts.
    """

    key: str
    kept_s: int

    async def record(self, call: Call, command: str) -> None:
        """Report a command."""
        now_s, _ = await call("TIME")
        await call("ZADD", self.key, now_s, command)
        await call("EXPIRE", self.key, self.kept_s)

    async def forget(self, call: Call, command: str) -> None:
        """Withdraw a command's report."""
        await call("ZREM", self.key, command)

    async def recent(self, call: Call) -> list[str]:
        """Return the commands with the latest reports."""
        if not await call("EXISTS", self.key):
            return []
        now_s, _ = await call("TIME")
        names = await call("ZREVRANGEBYSCORE", self.key, "+inf", int(now_s) - self.kept_s, "LIMIT", 0, LISTED_MAX)
        return sorted(name[:256].decode(errors="replace") for name in names)


FAILING_HTTP = ReportedCommands(keys.FAILING_HTTP, 900)
"""The commands whose server behind `serve --http` keeps failing. A report lasts as long as `calls_failing`."""

LATE_HANDLERS = ReportedCommands(keys.LATE_HANDLERS, keys.LATE_KEPT_S)
"""The commands with a handler that still runs `keys.LATE_S` after its deadline, timeout or cancellation."""
