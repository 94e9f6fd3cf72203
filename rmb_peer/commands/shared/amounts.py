"""Human-readable formatting of sizes and durations."""

_UNITS = ("B", "KiB", "MiB", "GiB", "TiB")


def bytes_text(count: float) -> str:
    """Format a number of bytes, such as `1.5 MiB`."""
    unit = 0
    while count >= 1000 and unit < len(_UNITS) - 1:
        count /= 1024
        unit += 1
    return f"{count:.0f} {_UNITS[unit]}" if unit == 0 or count >= 100 else f"{count:.1f} {_UNITS[unit]}"


def seconds_text(seconds: float) -> str:
    """Format a duration, such as `3.2 s`, `12 min` or `5 days`."""
    for limit, length, unit in ((10, 1, "s"), (120, 1, "s"), (7200, 60, "min"), (172_800, 3600, "h")):
        if seconds < limit:
            return f"{seconds / length:.{1 if limit == 10 else 0}f} {unit}"
    return f"{seconds / 86_400:.0f} days"
