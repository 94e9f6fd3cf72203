"""Decides which of the processes that compete for a standby lease should hold it. No I/O; the caller passes the time.

Each process adds these details to the list of members.

- `no_relay_s`: as the holder, for how long it has had no relay.
- `checked_s`: as a standby that can work, how long ago it last reached a relay.
- `problem`: as a standby, why it cannot work.
- `rules`: a digest of its access rules.
"""

import hashlib
import json
from collections.abc import Iterator, Sequence
from typing import Any

from rmb_peer.protocol.releases import UPGRADE, is_outdated
from rmb_peer.store.lease_members import Member

NO_RELAY_S = 15.0
"""Seconds without a relay after which the holder hands over. A term with a relay for this long is a success."""

HEAD_START_S = 5.0
OUTAGE_SHARE = 0.1
OUTAGE_S_MAX = 300.0
"""A standby must reach a relay for `HEAD_START_S` plus a share of the outage, while the holder does not.

That is longer than the holder's reconnect delay, so a relay that comes back causes no handover.
"""

CHECK_S_MIN = 2.0
CHECK_S = 30.0
METERED_CHECK_S = 900.0
"""Seconds between a standby's checks: while the holder has no relay, normally, and on a metered link."""

DEFER_S = 3.0
"""Seconds for which a process leaves a free lease to a better one."""

REST_S_FIRST = 60.0
REST_S_MAX = 900.0
"""Range of the backoff for which a process is not handed the lease again after a term without success.

It limits the handovers between processes that pass their checks, and then cannot work.
"""

_CANNOT_WORK, _UNKNOWN, _CAN_WORK = range(3)


class Handover:
    """The decisions of one process. `members` is always the latest list, which may include this process."""

    def __init__(self, *, metered: bool = False) -> None:
        self._check_s = METERED_CHECK_S if metered else CHECK_S
        self._checked_at_s: float | None = None
        self._failure: str | None = None
        self._failing_since_s = self._retry_at_s = 0.0
        self._rest_s = self._rest_until_s = 0.0
        self._free_since_s: float | None = None
        self._is_active = self._has_relay = self._has_worked = False
        self._changed_at_s = 0.0
        """When the holder last got or lost its relay."""
        self._heirs: dict[str, float] = {}
        """By standby: the time of its first check in an unbroken series that passed during this outage."""

    def problem(self, now_s: float) -> str | None:
        """Return why this standby cannot work; `None` if it can, or has not checked yet."""
        if self._failure is None and now_s < self._rest_until_s:
            return "it had no lasting connection to a relay when it was last active"
        return self._failure

    def details(self, now_s: float) -> dict[str, Any]:
        """Return this process's details for the list of members."""
        if self._is_active:
            return {"no_relay_s": 0 if self._has_relay else round(now_s - self._changed_at_s, 1)}
        if (problem := self.problem(now_s)) is not None:
            return {"problem": problem}
        return {} if self._checked_at_s is None else {"checked_s": round(now_s - self._checked_at_s, 1)}

    def is_check_due(self, now_s: float, members: Sequence[Member]) -> bool:
        """Return whether this process should check its way to the relays now."""
        if self._is_active or now_s < self._retry_at_s:
            return False
        if self._checked_at_s is None:
            return True
        is_needed = now_s >= self._rest_until_s and any(map(no_relay_s, members))
        pause_s = min(CHECK_S, self._check_s) if is_needed else self._check_s
        if self._failure is not None:
            pause_s = min(pause_s, OUTAGE_SHARE * (self._checked_at_s - self._failing_since_s))
        elif is_needed:
            pause_s = 0.0
        return now_s - self._checked_at_s >= max(CHECK_S_MIN, pause_s)

    def checked(self, now_s: float, failure: str | None, retry_after_s: float = 0.0) -> None:
        """Record the result of a check: why no relay was reached, and the delay that the relays asked for."""
        if self._failure is None:
            self._failing_since_s = now_s
        self._checked_at_s = now_s
        self._failure = failure
        self._retry_at_s = now_s + retry_after_s

    def may_take(self, now_s: float, is_free: bool, members: Sequence[Member]) -> bool:
        """Return whether to acquire the lease now. Even a process that cannot work does so if no other does."""
        if not is_free:
            self._free_since_s = None
            return False
        if self._free_since_s is None:
            self._free_since_s = now_s
        own = _rank(Member(False, 0.0, self.details(now_s)))
        return now_s - self._free_since_s >= DEFER_S or all(one.silent or _rank(one) <= own for one in members)

    def began(self, now_s: float) -> None:
        """Record that this process has acquired the lease."""
        self._is_active = True
        self._has_relay = False
        self._has_worked = False
        self._changed_at_s = now_s
        self._free_since_s = None
        self._heirs = {}

    def heir(self, now_s: float, has_relay: bool, members: Sequence[Member]) -> Member | None:
        """Return the standby for which the holder must now release the lease, if any. Call this often."""
        if has_relay != self._has_relay:
            self._has_relay = has_relay
            self._changed_at_s = now_s
            self._heirs = {}
        lasted_s = now_s - self._changed_at_s
        if has_relay:
            if lasted_s >= NO_RELAY_S:
                self._has_worked = True
                self._rest_s = 0.0
                self._rest_until_s = 0.0
            return None
        passed = [
            (one, now_s - one.heard_s - age_s)
            for one in members
            if not (one.active or one.silent) and (age_s := _seconds(one, "checked_s")) is not None
        ]
        passed = [(one, at_s) for one, at_s in passed if at_s > self._changed_at_s]
        self._heirs = {one.place: self._heirs.get(one.place, at_s) for one, at_s in passed}
        head_start_s = HEAD_START_S + OUTAGE_SHARE * min(lasted_s, OUTAGE_S_MAX)
        heir = next((one for one, at_s in passed if at_s - self._heirs[one.place] >= head_start_s), None)
        if heir is None or lasted_s < NO_RELAY_S:
            return None
        if not self._has_worked:
            self._rest_s = min(2 * self._rest_s or REST_S_FIRST, REST_S_MAX)
            self._rest_until_s = now_s + self._rest_s
        return heir

    def ended(self, now_s: float) -> None:
        """Record that this process no longer holds the lease. Its last state counts as a check."""
        self._is_active = False
        self.checked(now_s, None if self._has_relay else "it had no relay when it was last active")


def no_relay_s(member: Member) -> float:
    """Return for how long `member` has held the lease without a relay; otherwise 0."""
    return (_seconds(member, "no_relay_s") or 0.0) if member.active else 0.0


def rules_digest(rules: object) -> str:
    """Return the digest of access rules, given as JSON values in a canonical form."""
    return hashlib.sha256(json.dumps(rules).encode()).hexdigest()[:12]


def differing_rules(members: Sequence[Member]) -> str | None:
    """Return each process's digest as untrusted text, if the access rules differ."""
    known = {(one.place, str(one.details["rules"])) for one in members if "rules" in one.details and not one.silent}
    if len({digest for _, digest in known}) < 2:
        return None
    return ", ".join(f"{digest} on {place}" for place, digest in sorted(known))


def member_problems(members: Sequence[Member], program: str) -> Iterator[tuple[str, str]]:
    """Yield each problem of the processes, as untrusted text, and what to do. `program` is "gateway" or "bridge"."""
    for one in members:
        if not one.silent and is_outdated(str(one.details.get("version"))):
            text = f"The {program} on {one.place} is too old to share data with this version"
            yield text, f"{UPGRADE}, or stop it"
        elif (outage_s := no_relay_s(one)) >= HEAD_START_S:
            text = f"The active {program} on {one.place} has had no relay for {outage_s:.0f} s"
            yield text, f"see its log; after {NO_RELAY_S:.0f} s it hands over to a standby that reaches one"
        elif not (one.active or one.silent) and "problem" in one.details:
            text = f"The standby {program} on {one.place} cannot work: {one.details['problem']}"
            yield text, "check its relay settings, and the network of its host"
    if digests := differing_rules(members):
        yield f"The {program}s have different access rules: {digests}", "give them the same rules, and reload each"


def _rank(member: Member) -> int:
    if "problem" in member.details:
        return _CANNOT_WORK
    return _UNKNOWN if _seconds(member, "checked_s") is None else _CAN_WORK


def _seconds(member: Member, name: str) -> float | None:
    value = member.details.get(name)
    return value if isinstance(value, int | float) else None
