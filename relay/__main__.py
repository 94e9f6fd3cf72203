"""Entry point for `python -m relay`, which is equivalent to `rmb-relay`."""

import sys

from relay.cli import main

if __name__ == "__main__":
    sys.exit(main())
