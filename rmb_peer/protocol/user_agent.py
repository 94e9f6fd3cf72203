"""The `User-Agent` header with which a program signs in at a relay: its release, and what it understands."""

import re

_PARTNERS = re.compile(r"rmb-peer/\S+ \(directory, partners[,)]")


def user_agent(version: str, *, partners: bool = False) -> str:
    """Return the header. Only a program that tells a partner's sites from those of its network may claim `partners`."""
    return f"rmb-peer/{version} (directory{', partners' if partners else ''})"


def knows_partners(header: str) -> bool:
    """Return whether a program has announced that it may be given the envelopes of a partner's sites."""
    return _PARTNERS.match(header) is not None
