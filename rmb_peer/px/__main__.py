"""Entry point of `python -m rmb_peer.px`, which runs the `px` command."""

import sys

from rmb_peer.px.cli import main

if __name__ == "__main__":
    sys.exit(main())
