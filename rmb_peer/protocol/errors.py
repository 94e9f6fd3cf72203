"""Message errors and their wire codes.

There are two branches, which are handled differently:

    RmbError
    ├── LocalError   caused by the gateway or a local program: raised, and reported on the caller's `ret` list
    └── PeerError    caused by the remote side: counted and returned with its wire code; must never cause a crash

Codes 100 to 106 and 500, and their messages, come from the existing network (spec rmb 5.9). The 4xx codes and 504 are
rmb-peer extensions with their HTTP meanings.
"""

from typing import TYPE_CHECKING

from rmb_peer.protocol.causes import OFFLINE, Cause, relay_cause

if TYPE_CHECKING:
    from rmb_peer.protocol.pb.envelope_pb2 import Envelope


class RmbError(Exception):
    """The base class of errors that have a numeric code, which is reported in error messages to programs and other
    twins.

    Attributes:
        code: the number, as sent in the JSON field `err.code` or in the envelope's `Error.code`.
        cause: what to decide by, instead of the text.
    """

    code: int = 500
    cause: Cause = Cause.OTHER


class LocalError(RmbError):
    """An error caused by this process or by the local program that submitted the message."""


class PeerError(RmbError):
    """An error caused by the remote side: a gateway, a relay, or a program posing as one."""


# --- local ------------------------------------------------------------------------------------------------------------


class BadRequest(LocalError):
    """Invalid input from a local program. The message explains what to change."""

    code = 400


class BadSecret(BadRequest):
    """An invalid mnemonic or seed. The message never contains any part of the secret."""


class MessageTooLarge(LocalError):
    """Error for a message that exceeds the size limit of a connection or queue."""

    code = 413


class RequestExpired(LocalError):
    """A local request that expired before it was sent, or had no lifetime (`exp: 0`)."""

    code = 102


class UnknownDestination(LocalError):
    """The destination twin is not in the registry."""

    code = 103

    def __init__(self, twin: int) -> None:
        super().__init__(f"unknown twin id '{twin}'")


class DestinationDeleted(UnknownDestination):
    """The registry's operator has deleted the destination twin."""

    def __init__(self, twin: int) -> None:
        LocalError.__init__(self, f"twin {twin} was deleted by the registry's operator")


class DestinationSuspended(LocalError):
    """The registry's operator has suspended the destination twin, and may resume it."""

    code = 403

    def __init__(self, twin: int) -> None:
        super().__init__(f"twin {twin} is suspended by the registry's operator")


class NotShared(LocalError):
    """The destination is a site of a partner network, and one of the two sites is not shared with the other network.

    Attributes:
        is_suspended: whether the cause is a suspension, which is meant to end.
        has_ended: whether the cause is the end of the partnership.
    """

    code = 403

    def __init__(self, detail: str, *, is_suspended: bool = False, has_ended: bool = False) -> None:
        super().__init__(detail)
        self.is_suspended = is_suspended
        self.has_ended = has_ended


class SourceExcluded(LocalError):
    """The sending site itself is suspended or removed, so no relay of its network accepts its requests."""

    code = 403


class NoAnswer(LocalError):
    """A request that expired without a response from its destination.

    Client programs may parse this error's text, which names the twin and the lifetime.
    """

    code = 504
    cause = Cause.NO_ANSWER

    def __init__(self, twin: int, lifetime_s: int) -> None:
        super().__init__(f"no answer from twin {twin} within {lifetime_s} s")


class CannotEncrypt(LocalError):
    """A failure to encrypt a payload, for example because the destination's public key is invalid."""

    code = 106

    def __init__(self, detail: str, cause: Cause = Cause.OTHER) -> None:
        self.cause = cause
        super().__init__(f"e2e error: {detail}")


class OtherError(LocalError):
    """A local error without a more specific code, in the format that existing clients expect: `other: <detail>`.

    Attributes:
        detail: the message without the prefix.
    """

    code = 500

    def __init__(self, detail: str) -> None:
        super().__init__(f"other: {detail}")
        self.detail = detail


class RefusedByRelay(LocalError):
    """A relay's rejection of a message over rmb.2, with the relay's code and reason.

    Attributes:
        retry_after_ms: minimum delay before a retry; 0 if the relay gave none.
    """

    def __init__(self, code: int, reason: str, retry_after_ms: int = 0) -> None:
        super().__init__(reason)
        self.code = code
        self.cause = relay_cause(reason)
        self.retry_after_ms = retry_after_ms


# --- remote -----------------------------------------------------------------------------------------------------------


class InvalidPayloadType(PeerError):
    """A received WebSocket message that is not binary."""

    code = 100

    def __init__(self) -> None:
        super().__init__("invalid message payload type")


class InvalidPayloadData(PeerError):
    """A received binary message that is not a valid envelope."""

    code = 101

    def __init__(self, detail: str) -> None:
        super().__init__(f"invalid message payload data: {detail}")


class MessageExpired(PeerError):
    """An envelope that has expired.

    Attributes:
        about: the envelope, if its sender may need to be notified.
    """

    code = 102

    def __init__(self, about: "Envelope | None" = None) -> None:
        super().__init__("envelope validation error: message has expired")
        self.about = about


class ClockSkew(PeerError):
    """Error for a received envelope whose timestamp or expiry is too far in the future.

    An envelope must expire while the gateway still remembers it. Otherwise a duplicate could not be detected.

    Attributes:
        about: the envelope.
    """

    code = 102

    def __init__(self, detail: str, about: "Envelope") -> None:
        super().__init__(f"envelope validation error: {detail}")
        self.about = about


class UnknownSender(PeerError):
    """The source twin is not in the registry, so no response can be sent either."""

    code = 103

    def __init__(self, twin: int) -> None:
        super().__init__(f"unknown twin id '{twin}'")


class InvalidSignature(PeerError):
    """A signature that is missing, malformed or not made by the source twin.

    Attributes:
        detail: the error text without the prefix "invalid envelope signature: ", as listed in spec rmb 2.7.
    """

    code = 104

    def __init__(self, detail: str) -> None:
        super().__init__(f"invalid envelope signature: {detail}")
        self.detail = detail


class SenderHasNoPublicKey(PeerError):
    """Error for a received payload that is encrypted but cannot be decrypted, because the sender's registry record has
    no public encryption key.
    """

    code = 105

    def __init__(self) -> None:
        super().__init__("sender twin has no public key")


class CannotDecrypt(PeerError):
    """A payload that cannot be decrypted with the sender's published key."""

    code = 106

    def __init__(self, detail: str) -> None:
        super().__init__(f"e2e error: {detail}")


class CommandRefused(PeerError):
    """Error for a command name that is not safe to use in the Redis key `msgbus.<command>`, for example because that
    key is a queue of the gateway itself.
    """

    code = 403


class NotAllowed(CommandRefused):
    """The access rules do not allow this twin to call the command."""

    def __init__(self, twin: int, command: str, *, advice: str = "") -> None:
        super().__init__(f"twin {twin} is not allowed to call '{command}'{advice and ': '}{advice}")


class Displaced(PeerError):  # the class name is a counter label
    """Error for a received message with an invalid field value that suggests tampering.

    A format 1 signature does not cover field boundaries, so an attacker can move bytes from one field to the next (spec
    rmb 10.2).
    """

    code = 400

    def __init__(self, detail: str) -> None:
        super().__init__(f"the message may have been modified in transit: {detail}")


class NotSealed(PeerError):
    """An unencrypted payload for a twin that requires encryption.

    Its error code, 106, makes the sender fetch the receiver's public key again.
    """

    code = 106

    def __init__(self) -> None:
        super().__init__("the payload is unencrypted, but this twin accepts only sealed payloads")


class UnexpectedPlaintext(NotSealed):
    """Error for an unencrypted message that claims to come from a twin that uses format 2, and so always encrypts."""

    def __init__(self, twin: int) -> None:
        PeerError.__init__(self, f"twin {twin} uses sealed format 2, so its unencrypted messages are rejected")


class UnsafeToSign(PeerError):
    """Error for a request whose uid or session name resembles part of an envelope.

    A format 1 reply repeats those values, so its signature could be reused for a forged message.
    """

    code = 400

    def __init__(self) -> None:
        super().__init__("the uid or the session id resembles part of an envelope, so a reply cannot be signed safely")


class UnsafeResponse(UnsafeToSign):
    """Error for a format 1 message whose content type or unencrypted payload resembles part of an envelope."""

    def __init__(self) -> None:
        PeerError.__init__(
            self,
            "the response was not sent: its content type or unencrypted payload could be read as a request, so it is "
            "not signed in format 1. Publish an encryption key, or have the service's gateway set --legacy-twins",
        )


class UnsafeRequest(UnsafeToSign):
    """Error for an unencrypted format 1 request whose text resembles part of another envelope."""

    def __init__(self) -> None:
        PeerError.__init__(
            self,
            "the request was not sent: its unencrypted text could be read as another request, so it is not signed in "
            "format 1. Have the receiver publish an encryption key, or list it in --legacy-twins",
        )


class OldFormat(PeerError):
    """A format 1 message for a twin that accepts only format 2."""

    code = 106

    def __init__(self) -> None:
        super().__init__("the message is in format 1, but this twin accepts only sealed format 2")


class UnknownBuiltin(PeerError):
    """A command in the `rmb.` namespace that this gateway does not implement."""

    code = 404

    def __init__(self, command: str) -> None:
        super().__init__(f"unknown command '{command}': this gateway offers rmb.version")


class ServiceQueueFull(PeerError):
    """The service's request list has reached its maximum length."""

    code = 429

    def __init__(self, command: str, entries_max: int) -> None:
        super().__init__(f"queue of command '{command}' is full ({entries_max} requests wait): try again later")


class NoRoom(PeerError):  # the class name is a counter label
    """Error for an incoming request that is rejected because too much data is already queued for the local services,
    either from the calling twin or in total.
    """

    code = 429

    def __init__(self, twin: int | None, *, redis_full: bool = False, limit: str | None = None) -> None:
        sender = "" if twin is None else f" from twin {twin}"
        cause = "the receiver's Redis is full" if redis_full else f"too much data{sender} is queued for services"
        super().__init__(f"{cause}: try again later" + (f" (limit: {limit})" if limit else ""))


class TooLargeForReceiver(PeerError):
    """Error for an incoming message that exceeds a size limit of this gateway or its Redis."""

    code = MessageTooLarge.code


class NotForUs(PeerError):
    """An envelope addressed to another twin or session, or of a kind that gateways do not handle."""

    code = 400


class UnsignedMessage(PeerError):
    """A request or response without a source twin. Only errors may be anonymous (spec rmb 10.1)."""

    code = 104

    def __init__(self, kind: str) -> None:
        super().__init__(f"{kind} without a source twin: only relay errors may be unsigned")


class PeerSideFailure(PeerError):
    """An internal failure while handling a valid message, reported as `other: <detail>` (spec rmb 5.9)."""

    code = 500

    def __init__(self, detail: str) -> None:
        super().__init__(f"other: {detail}")


def root_reason(error: RmbError) -> str:
    """Return why a message was not sent, for the operator.

    An offline site's missing prekey is only a consequence, and so is the "permanent" rejection by its relay.
    """
    return OFFLINE if error.cause is Cause.OFFLINE else str(error)
