"""The driver of `store.handover`, for a gateway or bridge that runs with `--standby`."""

import asyncio
import logging
import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Any, Protocol

from rmb_peer.runtime.concurrency.tasks import end_tasks
from rmb_peer.runtime.display.printable import printable
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.store.handover import Handover, differing_rules, no_relay_s
from rmb_peer.store.lease_members import Member
from rmb_peer.transport.relay_check import RelayCheck, Unreachable

TICK_S = 0.25
REASON_CHARS_MAX = 300

_LOG = get_logger("lease")


class ListedLease(Protocol):
    """A lease with a list of the processes that compete for it. It must report `Candidate.details`."""

    members: list[Member]
    successor: str

    async def renew_until_lost(self) -> None:
        """Keep renewing the lease, and return as soon as it is no longer certainly held."""
        ...


class Candidate:
    """Finds out whether this process can work, tells the others, and ends its term if one of them should take over.

    Attributes:
        handovers: terms that ended because this process had no relay, and a standby had one.
    """

    def __init__(
        self,
        check: RelayCheck | None = None,
        has_relay: Callable[[], bool] = lambda: True,
        rules: Callable[[], str] | None = None,
        *,
        metered: bool = False,
    ) -> None:
        """Prepare to compete.

        Args:
            check: tests the way to the relays; `None` if the process uses none.
            has_relay: returns whether the current term has a relay.
            rules: returns the digest of the current access rules.
            metered: check rarely while the active process has a relay.
        """
        self._check = check
        self._has_relay = has_relay
        self._rules = rules
        self._handover = Handover(metered=metered)
        self._lease: ListedLease | None = None
        self._is_checked = False
        self.handovers = 0

    @property
    def members(self) -> list[Member]:
        """The competing processes."""
        return [] if self._lease is None else self._lease.members

    @property
    def problem(self) -> str | None:
        """Why this process, as a standby, cannot work."""
        return self._handover.problem(time.monotonic())

    @property
    def why_not_ready(self) -> str | None:
        """Why this process, as a standby, cannot be relied on."""
        if self.problem is not None:
            return f"the standby cannot work: {self.problem}"
        return None if self._is_checked else "the standby has not reached a relay yet"

    @asynccontextmanager
    async def competing(self, lease: ListedLease) -> AsyncIterator[None]:
        """Run the checks, and follow the members of `lease`, for the duration of the block."""
        self._lease = lease
        tasks = [asyncio.create_task(self._run_checks()), asyncio.create_task(self._compare_rules())]
        try:
            yield
        finally:
            await end_tasks(tasks)

    def may_take(self, is_free: bool) -> bool:
        """Return whether to acquire the lease now. Call this after each look at the lease."""
        return self._handover.may_take(time.monotonic(), is_free, self.members)

    async def hold(self, lease: ListedLease) -> bool:
        """Renew the lease. Return false when it is lost, and true when it must be released for a standby."""
        self._handover.began(time.monotonic())
        renewing = asyncio.create_task(lease.renew_until_lost())
        try:
            while not renewing.done():
                if heir := self._handover.heir(time.monotonic(), self._has_relay(), lease.members):
                    self.handovers += 1
                    lease.successor = str(heir.details.get("id", ""))
                    outage_s = round(max(map(no_relay_s, lease.members)))
                    text = "no relay; handing over to a standby that reaches one"
                    event(_LOG, logging.WARNING, text, no_relay_s=outage_s, standby=printable(heir.place))
                    return True
                await asyncio.wait((renewing,), timeout=TICK_S)
            renewing.result()
            return False
        finally:
            self._handover.ended(time.monotonic())
            self._is_checked = True
            await end_tasks((renewing,))

    def details(self) -> dict[str, Any]:
        """Return what the other processes must know of this one."""
        return self._handover.details(time.monotonic()) | ({} if self._rules is None else {"rules": self._rules()})

    async def _run_check(self) -> Unreachable | None:
        try:
            return None if self._check is None else await self._check.run()
        except Exception as error:  # noqa: BLE001 - otherwise the last result would stay for good
            _LOG.exception("a standby's check failed")
            return Unreachable(f"the check failed with {type(error).__name__}")

    async def _run_checks(self) -> None:
        logged = None
        while True:
            if self._handover.is_check_due(time.monotonic(), self.members):
                failure = await self._run_check()
                reason, retry_after_s = failure or Unreachable("")
                reason = printable(reason)[:REASON_CHARS_MAX]
                self._handover.checked(time.monotonic(), None if failure is None else reason, retry_after_s)
                self._is_checked = True
                if failure is not None and reason != logged:
                    event(_LOG, logging.WARNING, "a standby's check reached no relay", reason=reason)
                elif failure is None and logged:
                    event(_LOG, logging.INFO, "a standby's check reached a relay again")
                logged = reason
            await asyncio.sleep(TICK_S)

    async def _compare_rules(self) -> None:
        logged = None
        while True:
            digests = differing_rules(self.members)
            if digests and digests != logged:
                text = "the active process and its standbys have different access rules; give them the same"
                event(_LOG, logging.WARNING, text, digests=printable(digests))
            elif logged and not digests:
                event(_LOG, logging.INFO, "the access rules no longer differ")
            logged = digests
            await asyncio.sleep(TICK_S)
