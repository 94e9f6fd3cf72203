"""Account fingerprints: short digit strings that two people can compare by telephone."""

import hashlib

GROUPS = 6
GROUP_DIGITS = 5
"""Number of digit groups in a fingerprint, and digits per group.

With 30 digits, finding another key with the same fingerprint is infeasible.
"""

_LABEL = b"rmb-fingerprint-1"


def fingerprint(account: bytes) -> str:
    """Return the fingerprint of a 32-byte account, such as `01234 56789 01234 56789 01234 56789`."""
    number = int.from_bytes(hashlib.sha256(_LABEL + account).digest()) % 10 ** (GROUPS * GROUP_DIGITS)
    digits = f"{number:0{GROUPS * GROUP_DIGITS}}"
    return " ".join(digits[start : start + GROUP_DIGITS] for start in range(0, len(digits), GROUP_DIGITS))
