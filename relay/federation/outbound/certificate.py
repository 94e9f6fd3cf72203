"""The send failure for a remote relay whose TLS certificate is not accepted. No I/O."""

import ssl

from relay.federation.outbound.transport import TryAgain
from rmb_peer.runtime.network.relay_trust import PinMismatch

SELF_SIGNED = "certificate"
"""The failure reason for a relay that has signed its own certificate. Retrying does not help until that changes."""

_DEPTH_ZERO_SELF_SIGNED = 18  # OpenSSL's verification code


def certificate_failure(name: str, error: BaseException) -> TryAgain | None:
    """Return the failure of relay `name` if `error` is the rejection of its certificate, otherwise `None`."""
    error = getattr(error, "certificate_error", error)  # aiohttp wraps it
    if not isinstance(error, ssl.SSLCertVerificationError):
        return None
    if isinstance(error, PinMismatch):
        return TryAgain("unreachable", f"relay {name} cannot be trusted: its TLS key is not the one in the directory")
    if getattr(error, "verify_code", None) != _DEPTH_ZERO_SELF_SIGNED:
        return TryAgain("unreachable", f"relay {name} cannot be trusted: its certificate is not valid for it")
    return TryAgain(
        SELF_SIGNED,
        f"relay {name} has a self-signed certificate (--tls own), so other relays cannot forward to it: let both sites "
        "join one relay, or give it a certificate from a CA",
    )
