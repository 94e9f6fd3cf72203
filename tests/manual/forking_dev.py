"""`forking_dev ROOT dev ...` is `rmb-peer dev ...` with its parts from the fork server; see `launcher.py`."""

import os
import sys
from pathlib import Path
from unittest.mock import patch

from rmb_peer.cli import main
from rmb_peer.commands.demo import part
from tests.manual.launcher import python_of

if __name__ == "__main__":
    del os.environ["PYTHONPATH"]  # `dev` adds the same path, and the fork server needs it only once
    with patch.object(part, "PYTHON", python_of(Path(sys.argv.pop(1)))):
        sys.exit(main())
