"""The properties of an emulated link, by name or as three numbers. Pure."""

import argparse
from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Profile:
    """A link. Bandwidth and loss apply to each direction."""

    name: str
    rtt_ms: float
    mbit: float
    loss_percent: float

    @property
    def bytes_per_s(self) -> float:
        return self.mbit * 1e6 / 8


PROFILES = {
    profile.name: profile
    for profile in (
        Profile("continent", 30, 200, 0),
        Profile("ocean", 150, 100, 0),
        Profile("mobile", 80, 10, 1),
        Profile("satellite", 600, 5, 0.5),
        Profile("thin", 300, 0.25, 0.5),
    )
}
CHOICES = f"{', '.join(PROFILES)}, or RTT_MS,MBIT_PER_S,LOSS_PERCENT such as 220,20,0.3"


def parse_profile(text: str) -> Profile:
    """Return the link that a command-line argument names.

    Raises:
        argparse.ArgumentTypeError: it is neither a known name nor three numbers in range.
    """
    if text in PROFILES:
        return PROFILES[text]
    try:
        rtt_ms, mbit, loss_percent = map(float, text.split(","))
    except ValueError:
        raise argparse.ArgumentTypeError(f"expected {CHOICES}; got {text!r}") from None
    if not (0 <= rtt_ms <= 60_000 and 0 < mbit <= 10_000 and 0 <= loss_percent < 100):
        raise argparse.ArgumentTypeError(
            f"expected 0 to 60000 ms, above 0 and up to 10000 Mbit/s, and a loss from 0 to below 100; got {text!r}"
        )
    return Profile(text, rtt_ms, mbit, loss_percent)
