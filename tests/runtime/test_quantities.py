"""The parsers for integers, sizes and durations."""

from collections.abc import Callable
from functools import partial
from typing import Any

import pytest

from rmb_peer.bridges.configuration.bucket_settings import byte_count
from rmb_peer.runtime.configuration.quantities import read_duration, read_integer, read_size, read_whole_duration

READERS = (read_integer, read_size, read_duration, read_whole_duration)


@pytest.mark.parametrize("read", READERS)
def test_plain_numbers_and_inclusive_limits(read: Callable[..., float]) -> None:
    """A number without a unit means the same in every spelling."""
    assert {read(value, 70, 70) for value in (70, 70.0, "70", " '70' ", "70.0", "+70", "7_0")} == {70}
    for value in (69, 71):
        with pytest.raises(ValueError, match=f"from 70 to 70.*got '{value}'"):
            read(value, 70, 70)


@pytest.mark.parametrize("read", READERS)
def test_invalid_values(read: Callable[[Any], float]) -> None:
    """Values of any type, and very long ones, raise `ValueError`."""
    for value in ("", "x", "-1", "-1d", "1y", "d", "nan", "inf", "²", True, None, [1], "9" * 5000, "9" * 400 + "d"):
        with pytest.raises(ValueError, match=r"^expected "):
            read(value)


@pytest.mark.parametrize(
    ("read", "valid", "invalid"),
    [
        (read_integer, {"9" * 18: 10**18 - 1}, ["1.5", "1k", "9" * 19]),
        (read_size, {"16MiB": 2**24, "1.5 GB": 1_500_000_000, "2k": 2000, "1ti": 2**40, "3B": 3}, ["0.5", "7d"]),
        (byte_count, {"1.5": 1, "64MiB": 2**26}, ["many"]),
        (read_duration, {"0.5": 0.5, "1e3": 1000, "250ms": 0.25, "5m": 300, "1.5 H": 5400}, ["16MiB"]),
        (partial(read_duration, positive=True), {"1ms": 0.001}, ["0", "0s"]),
        (read_whole_duration, {"7d": 604_800, "1.1h": 3960, "2w": 1_209_600, "5min": 300}, ["0.5", "500ms"]),
        (partial(read_whole_duration, in_days=True), {"7": 7, "2w": 14, "48h": 2}, ["36h"]),
    ],
)
def test_units(read: Callable[[str], float], valid: dict[str, float], invalid: list[str]) -> None:
    """Each parser takes only its own units. A fraction is not rounded to 0, which often means "no limit"."""
    assert {text: read(text) for text in valid} == valid
    for text in invalid:
        with pytest.raises(ValueError, match=r"^expected "):
            read(text)
