"""How the sites of a campaign reach each other: over loopback, or across an emulated link.

With a link, all processes still share one network namespace, so the campaign reaches Redis, NATS and S3 over loopback.
A server listens on 10.77.0.2, and its clients connect to 10.77.1.2. That address is routed into the emulator, which
delivers the packets back to this namespace with the addresses translated (see `link.c`).
"""

import argparse
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from tests.benchmarks.wan.link import DEVICES, bring_up, emulator, ip, new_namespace, obstacle
from tests.benchmarks.wan.profiles import CHOICES, Profile, parse_profile


@dataclass(frozen=True, slots=True)
class Route:
    """The two addresses of a relay or px member.

    Attributes:
        listen: the host that it binds.
        connect: the host that its clients connect to.
    """

    listen: str
    connect: str


LOOPBACK = Route("127.0.0.1", "127.0.0.1")


def add_link_flag(parser: argparse.ArgumentParser) -> None:
    """Add `--link`, whose value is the argument of `route_over`."""
    parser.add_argument("--link", type=_usable_profile, help=f"emulate this link between sites (needs root): {CHOICES}")


@contextmanager
def route_over(profile: Profile | None) -> Iterator[Route]:
    """Provide the route. With a profile, the calling thread is in a new network namespace during the block."""
    if profile is None:
        yield LOOPBACK
        return
    with new_namespace(), emulator() as link:
        for device, own, other in zip(DEVICES, (1, 2), (2, 1), strict=True):
            bring_up(device, f"10.77.0.{own}/32")
            ip(f"route add 10.77.1.{other} dev {device} src 10.77.0.{own}")
        link.shape(profile)
        yield Route("10.77.0.2", "10.77.1.2")


def _usable_profile(text: str) -> Profile:
    profile = parse_profile(text)
    if obstacle():
        raise argparse.ArgumentTypeError(obstacle())
    return profile
