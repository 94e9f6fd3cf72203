"""The mishaps that a seed chooses. Pure."""

from itertools import cycle, islice
from random import Random

MISHAPS = ("database", "disk", "office-power", "shop-power", "line", "stock", "upgrade")


def mishaps_of(seed, days):
    """Return a mishap for each day. Seven days have them all, and only one has the upgrade."""
    first = Random(seed).sample(MISHAPS, len(MISHAPS))
    later = cycle(mishap for mishap in first if mishap != "upgrade")
    return [*first, *islice(later, days)][:days]
