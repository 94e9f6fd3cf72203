"""The flags that `serve`, `forward` and `proxy` share."""

import argparse

from rmb_peer.runtime.configuration.quantities import read_duration, read_integer
from rmb_peer.runtime.configuration.settings import flag_type

CONNECTIONS_MAX = 65_536
DRAIN_S_MAX = 86_400


def add_connections_flag(parser: argparse.ArgumentParser, text: str, default: int | None) -> None:
    """Add `--connections-max N` with the help `text`."""
    parser.add_argument(
        "--connections-max", metavar="N", type=flag_type(read_integer, 1, CONNECTIONS_MAX), default=default, help=text
    )


def add_drain_flag(parser: argparse.ArgumentParser, condition: str = "") -> None:
    """Add `--drain SECONDS`, whose help starts with `condition`."""
    parser.add_argument(
        "--drain",
        metavar="SECONDS",
        type=flag_type(read_duration, 0, DRAIN_S_MAX),
        default=0.0,
        help=f"{condition}time in which open connections may finish at shutdown; a second signal ends them (default 0)",
    )


def add_wait_flag(parser: argparse.ArgumentParser, *, default: bool, awaited: str = "service") -> None:
    """Add `--wait-for-service` and `--no-wait-for-service`."""
    text = f"let clients wait for a stopped {awaited} until --timeout (default: {'yes' if default else 'no'})"
    parser.add_argument("--wait-for-service", action=argparse.BooleanOptionalAction, default=default, help=text)
