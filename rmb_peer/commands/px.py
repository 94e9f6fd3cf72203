"""`rmb-peer px`: an alias of the `px` command, for systems where another program has that name."""

from rmb_peer.px.cli import build_parser, main

__all__ = ["build_parser", "main"]
