"""Site names such as `lisbon`, which stand for twin ids."""

import re
from collections.abc import Callable, Collection, Iterable, Mapping

from rmb_peer.protocol.errors import BadRequest

SITE_NAME_CHARS_MAX = 63
"""Maximum length of a site name, the same as that of a DNS label."""

IdOf = Callable[[str], int | None]
"""A function that returns the twin id of a site name without blocking; `None` if the name is unresolved."""

HoldersOf = Callable[[str], Collection[int]]
"""A function that returns every twin that a site name is known to stand or have stood for, without blocking."""

_SITE_NAME = re.compile(rf"[a-z][a-z0-9-]{{0,{SITE_NAME_CHARS_MAX - 1}}}")
_NUMBERED = re.compile(rf"[0-9]{{1,10}}@{_SITE_NAME.pattern}")


def is_site_name(value: object) -> bool:
    """Return whether `value` is a valid site name. A valid name is safe to print, and is never a number."""
    return isinstance(value, str) and _SITE_NAME.fullmatch(value) is not None


def split_sites(sites: Iterable[int | str]) -> tuple[tuple[int, ...], tuple[str, ...]]:
    """Separate twin ids from site names, keeping their order. Neither is validated."""
    given = tuple(sites)
    return tuple(one for one in given if not isinstance(one, str)), tuple(one for one in given if isinstance(one, str))


def twin_label(twin: int, names: Mapping[int, str]) -> str:
    """Return `lisbon (twin 7)`, or `twin 7` if `names` has no name for it."""
    return f"{names[twin]} (twin {twin})" if twin in names else f"twin {twin}"


def twin_labels(twins: Iterable[int], names: Mapping[int, str]) -> str:
    """Return the label of each twin, separated by commas."""
    return ", ".join(twin_label(twin, names) for twin in twins)


def check_site_name(name: object) -> str:
    """Return `name` if it is a valid site name.

    Raises:
        BadRequest: it is not; the message states the rule.
    """
    if not isinstance(name, str) or not is_site_name(name):
        raise BadRequest(
            f"{ascii(name)[:80]} is not a site name: use 1 to {SITE_NAME_CHARS_MAX} of a-z, 0-9 and -, "
            "starting with a letter"
        )
    return name


def is_full_name(value: object) -> bool:
    """Return whether `value` has the form `warehouse@acme`, which names a site of a partner network."""
    return isinstance(value, str) and all(map(is_site_name, value.partition("@")[::2]))


def names_a_site(value: object) -> bool:
    """Return whether `value` is a site name or a full name. Either is safe to print, and is never a number."""
    return is_site_name(value) or is_full_name(value)


def is_site_label(value: object) -> bool:
    """Like `names_a_site`, but also accept `7@acme`, which is shown for a partner's site without a usable name."""
    return names_a_site(value) or (isinstance(value, str) and _NUMBERED.fullmatch(value) is not None)
