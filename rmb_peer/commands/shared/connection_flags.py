"""The flag `--connections-max`, which `serve` and `forward` share."""

import argparse

from rmb_peer.runtime.quantities import read_integer
from rmb_peer.runtime.settings import flag_type

CONNECTIONS_MAX = 65_536


def add_connections_flag(parser: argparse.ArgumentParser, text: str, default: int | None) -> None:
    """Add `--connections-max N` with the help `text`."""
    parser.add_argument(
        "--connections-max", metavar="N", type=flag_type(read_integer, 1, CONNECTIONS_MAX), default=default, help=text
    )
