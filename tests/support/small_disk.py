"""A real file system that a test can fill."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.support import own_network
from tests.support.waiting import PATIENCE_S


def run_on_small_disk(folder: Path, mib: int, module: str, *arguments: str) -> None:
    """Run a module, for which `folder`, its first argument, is a disk of this size."""
    if not own_network.is_possible():
        pytest.skip("needs a user namespace")
    mounting = ("unshare", "--mount", "sh", "-c", f'mount -t tmpfs -o size={mib}m,mode=700 none "$0" && exec "$@"')
    program = (sys.executable, "-m", module, str(folder), *arguments)
    subprocess.run(own_network.command(*mounting, str(folder), *program), check=True, timeout=2 * PATIENCE_S)
