"""Warnings about certificates that expire soon, or that are not valid by this machine's clock."""

from collections.abc import Mapping
from datetime import UTC, datetime

from cryptography import x509

from rmb_peer.px.certs import Credentials, days_left, invalid_now, is_issuer

WARN_DAYS = 30
_RENEW = "px certs renew FOLDER"
_REPLACE_ROOT = "make a new root (px certs root FOLDER --force), then px certs renew FOLDER"


def certificate_warnings(name: str, credentials: Credentials, peers: Mapping[str, x509.Certificate]) -> list[str]:
    """Return warnings about TLS certificates that expire soon or are not valid now: those of this member, of its peers,
    and of the CAs that issued them.

    Args:
        name: of this member.
        credentials: of this member.
        peers: the last certificate seen of each other member.
    """
    chains = {peer: [certificate] for peer, certificate in peers.items()} | {name: credentials.chain}
    warnings = []
    for member, (leaf, *issuers) in chains.items():
        warnings.append(_warning(f"the certificate of {member}", leaf, _RENEW))
        warnings += [_warning(f"an issuer's certificate of {member}", one, "replace it") for one in issuers]
        root = _root_of([leaf, *issuers], credentials.roots_for(member))
        warnings.append(root_warning(root))
    return list(dict.fromkeys(filter(None, warnings)))


def root_warning(root: x509.Certificate, days: int = WARN_DAYS) -> str:
    """Return a warning if a root CA certificate is not valid now or expires within `days` days; otherwise an empty
    string.
    """
    return _warning(f"the root certificate {root.subject.rfc4514_string()!r}", root, _REPLACE_ROOT, days)


def _root_of(chain: list[x509.Certificate], roots: list[x509.Certificate]) -> x509.Certificate:
    """Choose the root CA certificate whose expiry is checked for `chain`. Unused roots thus cause no warning.

    The candidates are the roots that issued the chain, or all roots if none did. A candidate that is valid now is
    preferred, and then the one that expires last.
    """
    issuers = [root for root in roots if any(is_issuer(root, one) for one in chain)]
    now = datetime.now(UTC)
    return max(issuers or roots, key=lambda root: (not invalid_now(root, now), root.not_valid_after_utc))


def _warning(what: str, certificate: x509.Certificate, remedy: str, days: int = WARN_DAYS) -> str:
    now = datetime.now(UTC)
    if reason := invalid_now(certificate, now):
        is_early = now < certificate.not_valid_before_utc
        return f"{what} {reason}; " + (
            "check the clocks here and at its issuer" if is_early else f"if the clock is right: {remedy}"
        )
    if (left := days_left(certificate)) < days:
        return f"{what} expires in {left} days, on {certificate.not_valid_after_utc:%Y-%m-%d}: {remedy}"
    return ""
