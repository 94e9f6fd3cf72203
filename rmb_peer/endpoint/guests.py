"""What an endpoint knows of guests, the sites of partner networks. A guest may call nothing until a rule names it."""

import logging
import re
import time
from collections.abc import Callable, Container

from rmb_peer.endpoint.policy import NOBODY
from rmb_peer.protocol.errors import NotAllowed
from rmb_peer.protocol.shares import share_of
from rmb_peer.registry.network_view import NetworkView
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.runtime.token_bucket import Bucket, Rate

REJECTED_MAX = 5
REJECTED_S = 600.0
"""The number of rejected calls that the status shows, and the seconds for which it shows each."""

_PROBE = "rmb.version"
"""Gateways send it by themselves, as when a durable probe is slow. A rejection serves them as well as a response."""

_LOG_RATE = Rate(0.1, 10)
_PLAIN_COMMAND = re.compile(r"[A-Za-z0-9_./-]{1,80}")
_LOG = get_logger("gateway")


class Guests:
    """The guests of one site, and those of their calls that lacked a rule.

    Attributes:
        ids: a live view of the twin ids of present and former guests. It has each guest whose record the site has.
        policy: that of the gate, which sets it.
    """

    def __init__(self, view: NetworkView | None = None, own_twin: int = 0) -> None:
        """`view` is `None` outside a named network, where there are no guests."""
        self.ids: Container[int] = () if view is None else view.directory.partners.guests
        self.policy = NOBODY
        self._view = view
        self._own_twin = own_twin
        self._rejected_at_s: dict[tuple[int, str], float] = {}
        self._log_budget = Bucket(_LOG_RATE)

    def share(self, twin: int) -> int:
        """Return the key of a twin in quotas. It follows from the partner's key, which unlike a name never changes."""
        guest = None if self._view is None else self._view.directory.partners.guests.get(twin)
        return share_of(twin, None if guest is None else f"@{guest.partner.hex()}")

    def sharing(self, twin: int) -> list[int]:
        """Return all twins that use the share of a twin."""
        guests = {} if self._view is None else self._view.directory.partners.guests
        if twin not in guests:
            return [twin]
        return [one.twin_id for one in guests.values() if one.partner == guests[twin].partner]

    def why_not(self, twin: int) -> str | None:
        """Return why nothing may be exchanged with a twin, if it is a guest with which that is so."""
        if self._view is None or twin not in self.ids:
            return None
        return self._view.directory.partners.why_not(self._own_twin, twin)

    def watch(self, listener: Callable[[int], None]) -> None:
        """Call `listener` with each guest whose name, record or reachability may have changed."""
        if self._view is not None:
            self._view.guests.listeners.append(listener)

    def rejection(self, twin: int, command: str) -> NotAllowed:
        """Return the error for a guest's call that no rule allows, and tell this site's operator of the call."""
        assert self._view is not None
        # The command becomes part of a rule that the operator may copy, so it must not contain `*`, `,` or quotes.
        call = (twin, command if _PLAIN_COMMAND.fullmatch(command) else "COMMAND")
        now_s = time.monotonic()
        if command != _PROBE and (problem := self._problem(*call)) is not None:
            is_new = now_s - self._rejected_at_s.pop(call, now_s - 2 * REJECTED_S) > REJECTED_S
            self._rejected_at_s[call] = now_s
            if len(self._rejected_at_s) > REJECTED_MAX:
                del self._rejected_at_s[next(iter(self._rejected_at_s))]
            if is_new and self._log_budget.wait_s(1, now_s) == 0:
                self._log_budget.spend(1, now_s)
                event(_LOG, logging.WARNING, "rejected a call from a partner", reason=": ".join(problem))
        site = self._view.own_site
        name = site.name if site is not None and site.name else self._own_twin
        return NotAllowed(twin, command[:80], advice=f"ask the operator of the partner's site {name} to allow it")

    def problems(self) -> list[tuple[str, str]]:
        """Return a text and advice for each recent call that was rejected, and still would be."""
        since_s = time.monotonic() - REJECTED_S
        calls = [call for call, at_s in self._rejected_at_s.items() if at_s > since_s and not self.why_not(call[0])]
        return [problem for call in calls if not self.policy.admits_guest(*call) and (problem := self._problem(*call))]

    def _problem(self, twin: int, command: str) -> tuple[str, str] | None:
        assert self._view is not None
        label = self._view.directory.partners.label(twin)
        advice = self.policy.advise(twin, label if label[0].isalpha() else f"*@{label.partition('@')[2]}", command)
        return None if advice is None else (f"{label} called {command}, which no rule allows", advice)
