"""The rules for which format 1 messages an endpoint accepts, and when it is safe to sign an error response to one.

See spec sealed 9.
"""

import logging
from collections.abc import Callable

from rmb_peer.endpoint.checks import Arrival
from rmb_peer.endpoint.sealing.keyring import Keyring
from rmb_peer.endpoint.sealing.negotiation import QUESTION_UID_PREFIX
from rmb_peer.endpoint.sender import LocalTwin
from rmb_peer.endpoint.unsafe_sessions import UnsafeSessions
from rmb_peer.protocol.address import Address
from rmb_peer.protocol.boundaries import check_boundaries
from rmb_peer.protocol.envelope import source_of
from rmb_peer.protocol.errors import Displaced, NotSealed, OldFormat, PeerError, UnexpectedPlaintext, UnsafeToSign
from rmb_peer.protocol.forgery import contains_header, is_simple_session
from rmb_peer.protocol.pb.envelope_pb2 import Envelope
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.runtime.lru import Lru

WARNED_MAX = 1024
"""Maximum number of twins in the cache that suppresses repeated warnings.

The warning about a possibly forged message is logged only once for each cached twin.
"""

_LOG = get_logger("gateway")


class Format1Rules:
    """The rules for which incoming messages in format 1 (the older signature format) a twin accepts.

    They also decide when it can sign an error response to such a message without enabling a forgery.
    """

    def __init__(
        self, who: LocalTwin, keyring: Keyring, *, is_outsider: Callable[[int], bool], unsafe_sessions: UnsafeSessions
    ) -> None:
        """`unsafe_sessions` gets the callers that cannot be sent a response, except for outsiders."""
        self._is_outsider = is_outsider
        self._unsafe_sessions = unsafe_sessions
        self._who = who
        self._keyring = keyring
        self._warned: Lru[int, bool] = Lru(WARNED_MAX)

    def rejection(self, arrival: Arrival) -> PeerError | None:
        """Return why a verified format 1 request or response must be rejected, or `None` to accept it."""
        who = self._who
        envelope = arrival.envelope
        sealed = arrival.sealed
        if who.least_format > 1:
            return OldFormat()
        if not sealed and who.sealed_only:
            return NotSealed()
        if not sealed and self._always_encrypts(arrival):
            return self._warn(arrival, UnexpectedPlaintext(arrival.source.twin))
        unsafe = arrival.kind == "request" and not who.may_sign_reply(envelope.uid, arrival.source)
        if unsafe and not self._keyring.is_pinned(arrival.source):
            twin = arrival.source.twin
            if not self._is_outsider(twin) and who.may_sign_reply(envelope.uid, Address(twin, None)):
                self._unsafe_sessions.note(twin)
            return self._warn(arrival, UnsafeToSign())
        try:
            check_boundaries(envelope, any_schema=who.any_schema, sealed=sealed)
        except Displaced as error:
            return error
        return None

    def ignores(self, error: Arrival) -> bool:
        """Return whether a twin's format 1 error must not end a request, because all requests are sent in format 2.

        The error to `rmb.prekey` is exempt: it is how a twin says that it lacks format 2.
        """
        is_exempt = not error.source.twin or error.envelope.uid.startswith(QUESTION_UID_PREFIX)
        return self._who.least_format > 1 and not is_exempt

    def may_reject(self, request: Envelope, *, verified: bool) -> bool:
        """Return whether it is safe to sign and send an error response to a rejected request.

        The signature of a format 1 error covers the request's uid and session name. An attacker could choose both, to
        obtain a signature that also fits another message. `verified` says whether the request's source is
        authenticated; if not, the rules are stricter.
        """
        source = source_of(request)
        if self._keyring.is_pinned(source):
            return True
        if self._who.least_format > 1 and not request.epoch:
            return source.session is None and not contains_header(request.uid, self._who.twin_id)
        return (verified or is_simple_session(source.session)) and self._who.may_sign_reply(request.uid, source)

    def _always_encrypts(self, arrival: Arrival) -> bool:
        """Return whether the sender of `arrival` is known to encrypt every message to us.

        If so, an unencrypted message in its name may be forged. Every release of this project encrypts its messages to
        a twin that publishes an encryption key.
        """
        who = self._who
        sender = arrival.sender
        if sender is None or not who.publishes_key or sender.id in who.legacy_twins:
            return False
        return sender.id == who.twin_id or self._keyring.uses_format_2(sender)

    def _warn(self, arrival: Arrival, error: PeerError) -> PeerError:
        twin = arrival.source.twin
        if self._warned.get(twin) is None:
            self._warned.put(twin, True)
            advice = f"if twin {twin} runs another RMB implementation and you trust it, set --legacy-twins {twin}"
            event(_LOG, logging.WARNING, "rejected a possibly forged message", reason=str(error), advice=advice)
        return error
