"""Command and environment for child Python interpreters."""

import os
import site
import sys
from collections.abc import Mapping
from pathlib import Path

PYTHON = (sys.executable, "-P")
"""The command that starts a child Python interpreter.

`-P` keeps the working directory off the module path, so that a file there cannot replace one of our modules.
"""

PACKAGES = str(Path(__file__).parents[3])
"""The directory that contains `rmb_peer` and `relay`."""


def with_own_packages(environment: Mapping[str, str]) -> dict[str, str]:
    """Return a copy of `environment` with `PYTHONPATH` set so that a child imports this same `rmb_peer` and `relay`.

    The copy is unchanged if they are installed in site-packages.
    """
    if PACKAGES in site.getsitepackages():  # found anyway; on PYTHONPATH it would shadow the standard library
        return dict(environment)
    return {**environment, "PYTHONPATH": os.pathsep.join(filter(None, [PACKAGES, environment.get("PYTHONPATH")]))}
