"""Parsers for the integers, sizes and durations in flags and configuration files.

Each takes a string or a number, and an inclusive range. It raises `ValueError` with a message that says what was
expected; the caller adds the setting's name.
"""

import math
import re
from contextlib import suppress
from typing import Any

from rmb_peer.runtime.configuration.setting_values import keyword

NUMBER_MAX = 10**18 - 1
"""Default upper limit of an integer or size; it fits into 64 bits."""

_WITH_UNIT = re.compile(r"(\d+)(?:\.(\d+))?\s*([a-z]+)")
_UNIT_BYTES = {
    f"{prefix}{binary}{suffix}": step**power
    for power, prefix in enumerate(("", "k", "m", "g", "t"))
    for binary, step in (("", 1000), ("i", 1024))
    for suffix in ("", "b")
}
_UNIT_MS = {"ms": 1, "s": 1000, "m": 60_000, "min": 60_000, "h": 3_600_000, "d": 86_400_000, "w": 604_800_000}


def read_integer(value: Any, least: int = 0, most: float = NUMBER_MAX) -> int:
    """Parse an integer. `7.0` is accepted, as spreadsheets write it."""
    with suppress(ValueError):
        if least <= (number := _integer(value)) <= most:
            return number
    is_positive = (least, most) == (1, NUMBER_MAX)
    raise _expected("a positive integer" if is_positive else f"an integer{_range(least, most)}", value)


def read_size(value: Any, least: int = 0, most: float = NUMBER_MAX) -> int:
    """Parse a size into bytes: an integer, or a number with a decimal (`1.5 GB`) or binary (`64MiB`) unit."""
    with suppress(ValueError):
        fraction = _scaled(value, _UNIT_BYTES)
        size = _integer(value) if fraction is None else fraction[0] // fraction[1]
        if least <= size <= most:
            return size
    raise _expected(f"a size such as 64MiB, or a number of bytes{_range(least, most)}", value)


def read_duration(value: Any, least: float = 0, most: float = math.inf, *, positive: bool = False) -> float:
    """Parse a finite duration into seconds: a number of seconds, or a number with ms, s, m or min, h, d or w.

    If `positive` is set, 0 is rejected.
    """
    with suppress(ValueError, OverflowError):
        fraction = _scaled(value, _UNIT_MS)
        seconds = float(keyword(str(value))) if fraction is None else fraction[0] / (fraction[1] * 1000)
        if math.isfinite(seconds) and least <= seconds <= most and (seconds or not positive):
            return seconds
    limits = _range(least, most)
    if positive:
        limits = " above 0" if most == math.inf else f" above 0 and at most {most:.15g}"
    raise _expected(f"seconds{limits}, or a duration such as 90s, 5min or 7d", value)


def read_whole_duration(value: Any, least: int = 0, most: float = NUMBER_MAX, *, in_days: bool = False) -> int:
    """Parse a duration like `read_duration`, but into a whole number of seconds.

    With `in_days`, the result, the limits and a value without a unit are in days instead.
    """
    with suppress(ValueError):
        fraction = _scaled(value, _UNIT_MS)
        unit_ms = _UNIT_MS["d" if in_days else "s"]
        count, rest = (_integer(value), 0) if fraction is None else divmod(fraction[0], fraction[1] * unit_ms)
        if not rest and least <= count <= most:
            return count
    unit = "days" if in_days else "seconds"
    raise _expected(f"a whole number of {unit}{_range(least, most)}, or a duration such as 7d", value)


def _integer(value: Any) -> int:
    if isinstance(value, float) and value.is_integer():
        return int(value)
    return int(keyword(str(value)).removesuffix(".0"))


def _scaled(value: Any, units: dict[str, int]) -> tuple[int, int] | None:
    """Convert a value such as `1.5 GB` to base units, using the factors in `units`.

    Returns an exact fraction as (numerator, denominator), or None if the value has none of these units.
    """
    match = _WITH_UNIT.fullmatch(keyword(str(value)))
    if match is None or match[3] not in units:
        return None
    whole, decimals, unit = match.groups("")
    return int(whole + decimals) * units[unit], 10 ** len(decimals)


def _range(least: float, most: float) -> str:
    return f" from {least:.15g} to {most:.15g}" if most < NUMBER_MAX else f" of at least {least:.15g}"


def _expected(what: str, value: Any) -> ValueError:
    return ValueError(f"expected {what}, got {str(value)[:20]!r}")
