"""Human-readable formatting of durations."""


def span_text(seconds: float | None) -> str:
    """Format a duration as `850 ms`, `12 s`, `5 min`, `3 h` or `2 d`; return `-` for None."""
    if seconds is None:
        return "-"
    for limit, size, unit in ((1, 0.001, "ms"), (120, 1, "s"), (7200, 60, "min"), (172_800, 3600, "h")):
        if seconds < limit:
            return f"{seconds / size:.0f} {unit}"
    return f"{seconds / 86400:.0f} d"
