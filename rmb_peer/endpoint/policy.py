"""Who may call what at an endpoint. Each program gives its `Gate` one `Policy`."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING

from rmb_peer.protocol.errors import NotAllowed

if TYPE_CHECKING:
    from rmb_peer.endpoint.checks import Arrival


@dataclass(frozen=True, slots=True, kw_only=True)
class Policy:
    """A program's access rules, as the questions that its gate asks. No default allows anything.

    Attributes:
        check: raises an exception for a request that the rules deny; `None` if there are no rules.
        is_outsider: returns whether a twin may call nothing; with `None`, those are the guests (partners' sites).
        admits_guest: returns whether a rule lets a guest call a command. `check` applies as well.
        advise: returns what would let a guest, given by id and label, call a command; `None` if it is denied on
            purpose.
        may_call: returns whether a twin may call a command, for `Gate.allows`. Only a gateway sets it.
        denies: returns whether a deny rule matches, for what needs no allow rule. Only a gateway sets it.
        may_continue: returns whether a twin may keep its stream or connection to a local service's command.
        is_undecided: returns whether the denial of a twin's command (`None`: of all) may be due to outdated groups.
        allowed_as: returns the words of a command's `[[serve]]` table that let a twin call it; none without a table.
        is_stable: the gate may cache the results. They must depend only on the twin and the command, and the program
            must call `Gate.forget` when they may change.
    """

    check: Callable[["Arrival"], None] | None
    is_outsider: Callable[[int], bool] | None
    admits_guest: Callable[[int, str], bool]
    advise: Callable[[int, str, str], str | None]
    may_call: Callable[[int, str], bool] = lambda twin, command: False
    denies: Callable[[int, str], bool] = lambda twin, command: True
    may_continue: Callable[[int, str], bool] = lambda twin, command: False
    is_undecided: Callable[[int, str | None], bool] = lambda twin, command: False
    allowed_as: Callable[[int, str], Sequence[str]] = lambda twin, command: ()
    is_stable: bool = False


def with_interim(policy: Policy, may_still_call: Callable[[int, str | None], bool]) -> Policy:
    """Return `policy`, which also admits what `may_still_call` allows: a twin's command, or with `None`, any."""

    def check(request: "Arrival") -> None:
        try:
            if policy.check is not None:
                policy.check(request)
        except NotAllowed:
            if not may_still_call(request.source.twin, request.envelope.request.command):
                raise

    def is_outsider(twin: int) -> bool:
        return policy.is_outsider is not None and policy.is_outsider(twin) and not may_still_call(twin, None)

    return replace(
        policy,
        check=check,
        is_outsider=policy.is_outsider and is_outsider,
        may_call=lambda twin, command: policy.may_call(twin, command) or may_still_call(twin, command),
    )


def _deny(request: "Arrival") -> None:
    raise NotAllowed(request.source.twin, request.envelope.request.command[:80])


NOBODY = Policy(
    check=_deny,
    is_outsider=None,
    admits_guest=lambda twin, command: False,
    advise=lambda twin, label, command: "only a gateway or a bridge can serve partners",
)
"""Denies every call. It is for a program that has yet to load its rules."""

ALL_OWN_SITES = replace(NOBODY, check=None, may_continue=lambda twin, command: True)
"""Allows every request, except those of guests."""
