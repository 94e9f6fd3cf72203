"""Entry point of `python -m rmb_peer`, which is equivalent to `rmb-peer`."""

import sys

from rmb_peer.cli import main

if __name__ == "__main__":
    sys.exit(main())
