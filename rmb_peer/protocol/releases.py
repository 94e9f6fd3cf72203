"""The oldest release of rmb-peer that works together with this one. No I/O."""

import re

UPGRADE = "upgrade to 0.11.0 or later"

_OUTDATED = re.compile(r"0\.(\d|10)\.")


def is_outdated(version: str) -> bool:
    """Return whether a version such as `0.10.0` is too old. An unknown form is not."""
    return _OUTDATED.match(version) is not None
