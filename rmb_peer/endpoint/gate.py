"""The one place that decides whether a received message may cause work: authorize first.

A message must not come from a twin that the registry has deleted or suspended, nor from a partner's site unless both
ends are shared. A request must pass the access rules, and a response must match a pending request. The receiver
consults the gate before and after it looks up a sender, and before it decompresses a payload or queues a large one.
The endpoint does so before it calls a handler.
"""

from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from functools import lru_cache

from rmb_peer.endpoint.answers import ErrorAnswer
from rmb_peer.endpoint.checks import Arrival
from rmb_peer.endpoint.guests import Guests
from rmb_peer.endpoint.outsiders import SERVED_BYTES, Outsiders
from rmb_peer.endpoint.policy import Policy
from rmb_peer.endpoint.sealing.negotiation import PREKEY_COMMAND
from rmb_peer.endpoint.unsafe_sessions import UnsafeSessions
from rmb_peer.protocol.errors import LocalError, NotAllowed, SourceExcluded
from rmb_peer.protocol.link.outcomes import Block
from rmb_peer.protocol.names import COMMAND_CHARS_MAX, DURABLE_COMMAND
from rmb_peer.protocol.pb.envelope_pb2 import Envelope
from rmb_peer.registry.exclusions import Exclusions

FLOOD = "flood dropped"
"""Name of the counter of messages that were dropped unread, because a denied sender has exceeded its budget."""

EXCLUDED = "deleted or suspended"
"""Name of the counter of messages that were dropped unread, because the registry has excluded their sender."""

NOT_SHARED = "not shared"
"""Name of the counter of partners' messages that were dropped unread, because one of the two sites is not shared."""

DECISIONS_MAX = 4096
"""Maximum entries in each cache of a stable policy's results."""

_UID_WEIGHT = 64
"""The bytes of payload that cost as much as one character of a uid, which is checked and repeated in an error."""

Matcher = Callable[[Arrival], Awaitable[bool]]
"""A function that returns whether a message, whose payload is still unread, replies to something that was sent."""


class Gate:
    """The authorization of an endpoint's received messages.

    Attributes:
        exclusions: the twins with which nothing is exchanged.
        guests: the sites of partner networks.
        in_network: whether the site is in a named network.
        outsiders: the twins that may call nothing.
        policy: who may call what. Only `enforce` replaces it.
        allowed_as: that of the policy, with cached results.
        matches_response: decides on responses whose uid has no handler of its own; `None` if they have no handler.
        owes_report: returns whether a twin has yet to report on a durable message.
        unsafe_sessions: the allowed callers that get no response all the same.
    """

    def __init__(
        self,
        block: Callable[[Block], None],
        clock: Callable[[], float],
        counts: Counter[str],
        is_expected: Callable[[str], bool],
        *,
        policy: Policy,
        exclusions: Exclusions,
        guests: Guests,
        in_network: bool,
    ) -> None:
        """`counts` gets the dropped messages. `is_expected` returns whether a uid has a handler of its own.

        `block` and `clock` are those of `Outsiders`.
        """
        self.exclusions = exclusions
        self.in_network = in_network
        self.guests = guests
        self.outsiders = Outsiders(block, clock, includes=lambda twin: self._is_outsider(twin), share=guests.share)
        self._is_expected = is_expected
        self.matches_response: Matcher | None = None
        self.owes_report: Callable[[int], bool] = lambda twin: False
        self.unsafe_sessions = UnsafeSessions()
        self._counts = counts
        self._rule_listeners: list[Callable[[], None]] = []
        self.enforce(policy)
        self.watch(lambda twin: self.forget())

    def enforce(self, policy: Policy) -> None:
        """Apply `policy` to all further messages. `rules_changed` applies it to idle streams and connections too."""
        self.policy = self.guests.policy = policy
        self.forget()

    def forget(self) -> None:
        """Drop all cached decisions, because the rules, the directory or the holder of a name may have changed."""
        policy = self.policy
        cached = lru_cache(DECISIONS_MAX if policy.is_stable else 0)
        self._allowed: set[tuple[int, str]] = set()
        self._is_outsider: Callable[[int], bool] = (
            self.guests.ids.__contains__ if policy.is_outsider is None else cached(policy.is_outsider)
        )
        self.allowed_as: Callable[[int, str], Sequence[str]] = cached(policy.allowed_as)

    def watch(self, on_twin: Callable[[int], None], on_rules: Callable[[], None] | None = None) -> None:
        """Subscribe to all changes of access.

        Args:
            on_twin: called with each own site or guest for which `why_unreachable` may have a new result.
            on_rules: called when the policy may have new results, for any twin.
        """
        self.exclusions.listeners.append(on_twin)
        self.guests.watch(on_twin)
        if on_rules is not None:
            self._rule_listeners.append(on_rules)

    def rules_changed(self) -> None:
        """Tell the subscribers that the policy, or a name or group in it, may have changed."""
        self.forget()
        for tell in self._rule_listeners:
            tell()

    def why_unreachable(self, twin: int) -> tuple[int, str] | None:
        """Return an error's code and text if a twin is removed, suspended or not shared."""
        if (reason := self.guests.why_not(twin)) is not None:
            return NotAllowed.code, reason
        if (exclusion := self.exclusions.current.get(twin)) is None:
            return None
        error = exclusion.error()
        return error.code, str(error)

    def shuts_out(self, twin: int) -> bool:
        """Return whether a message in the name of `twin` must be dropped without a reply, and count it if so."""
        if self.exclusions.check(twin) is not None:
            self._counts[EXCLUDED] += 1
        elif self.guests.why_not(twin) is not None:
            self._counts[NOT_SHARED] += 1
            self.exclusions.in_doubt.set()  # a relay has passed the message, so our copy may be outdated
        else:
            return False
        return True

    def exclusion_error(self, own_twin: int, twin: int, *, is_request: bool) -> LocalError | None:
        """Return the error for a message to `twin` that an exclusion forbids. The own exclusion lets responses wait."""
        if (exclusion := self.exclusions.check(twin)) is not None:
            return exclusion.error()
        if self.in_network and is_request and self.exclusions.check(own_twin):
            return SourceExcluded("this site is suspended or removed from its network: ask the network's operator")
        return None

    def screen(self, arrival: Arrival, size_bytes: int) -> bool:
        """Return whether a message is worth verifying; false only for an unawaited one in an outsider's flood."""
        twin = arrival.source.twin
        if twin not in self.outsiders:
            return True
        if arrival.kind == "request":
            return self.is_within_budget(twin, size_bytes, arrival.envelope)
        return self.outsiders.is_awaited(twin) or self.is_within_budget(twin, size_bytes, None)

    def is_within_budget(self, twin: int, size_bytes: int, about: Envelope | None) -> bool:
        """Charge a message in the name of `twin` if that is an outsider; return false, and count it, for a flood.

        `about` is its envelope, if it may get a reply.
        """
        if twin not in self.outsiders:
            return True
        if self.outsiders.charge(twin, size_bytes + (0 if about is None else _UID_WEIGHT * len(about.uid))):
            return True
        self._counts[FLOOD] += 1
        return False

    def allows(self, twin: int, command: str) -> bool:
        """Return whether a gateway's rules let a twin call a command, for features that name one in their payload.

        It records nothing, so it also suits a command that the twin has not tried to call.
        """
        return self.policy.may_call(twin, command)

    def denies(self, twin: int, command: str) -> bool:
        """Return whether a deny rule matches a twin and a built-in command that needs no allow rule."""
        return self.policy.denies(twin, command)

    def check_request(self, request: Arrival) -> None:
        """Raise an exception if the access rules deny a request.

        Two commands are open to outsiders, but only with a payload that is cheap to read: a twin that we call must be
        able to fetch our keys, and a batch of durable messages must be read to reject each of them. Only a gateway that
        owes a report may send a costly batch.
        """
        twin = request.source.twin
        command = request.envelope.request.command
        if (twin, command) in self._allowed:
            return
        if command != PREKEY_COMMAND:
            if twin in self.guests.ids and not self.policy.admits_guest(twin, command):
                raise self.guests.rejection(twin, command)
            if (check := self.policy.check) is not None:
                check(request)
        # These two are never cached, because the result depends on the payload.
        if command not in (PREKEY_COMMAND, DURABLE_COMMAND):
            if len(self._allowed) >= DECISIONS_MAX:
                self._allowed.clear()
            if self.policy.is_stable and len(command) <= COMMAND_CHARS_MAX:  # the sender chooses the length
                self._allowed.add((twin, command))
        elif command == PREKEY_COMMAND and request.is_costly:
            raise NotAllowed(twin, command)
        elif twin in self.outsiders:
            if not request.is_costly:
                self.outsiders.charge(twin, SERVED_BYTES)
            elif request.source.session is not None or not self.owes_report(twin):
                raise self.deny_durable(twin, None)

    def deny_durable(self, twin: int, command: str | None) -> NotAllowed:
        """Return the error for a denied durable message (`None`: a whole batch), and report a guest's to the operator.

        Raises:
            ErrorAnswer: the denial may not last, so the sender must retry.
        """
        if self.policy.is_undecided(twin, command):
            raise ErrorAnswer(503, f"waiting for the network's directory to say whether twin {twin} is allowed")
        denied = DURABLE_COMMAND if command is None else command
        return self.guests.rejection(twin, denied) if twin in self.guests.ids else NotAllowed(twin, denied)

    def permits_at_once(self, arrival: Arrival) -> bool:
        """Return whether a costly payload may be read now; if not, `permits` decides. Raise if a request is denied."""
        twin = arrival.source.twin
        if arrival.kind != "request":
            return self._has_handler(arrival)
        self.check_request(arrival)
        if (
            arrival.box is not None
            and twin in self.outsiders
            and not self.outsiders.charge(twin, arrival.box.decompressed_bytes)
        ):
            raise NotAllowed(twin, arrival.envelope.request.command)
        return True

    async def permits(self, arrival: Arrival) -> bool:
        """Return whether a costly payload may be read; false for a stray response. Raise if a request is denied."""
        if self.why_unreachable(arrival.source.twin):
            return False
        if arrival.kind == "request":
            self.check_request(arrival)  # again, because the rules may have changed while it waited
            return True
        return self._has_handler(arrival) or (
            self.matches_response is not None and await self.matches_response(arrival)
        )

    def _has_handler(self, response: Arrival) -> bool:
        return self._is_expected(response.envelope.uid) and not self.outsiders.is_unwanted(response.source.twin)
