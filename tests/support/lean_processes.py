"""Settings that make the hundreds of processes of a test run quick to start.

Starting is most of what a process of a test costs: a relay needs 1.4 s of CPU on the busy machine where this was
measured, of which 0.3 s go into compiling our modules when Python may not keep what it compiled, and 0.2 s into reading
the public certificate authorities, which aiohttp does when it is imported.
"""

import atexit
import os
import shutil
import sys
import tempfile

_AUTHORITY_VARIABLES = ("SSL_CERT_FILE", "SSL_CERT_DIR")
_SAVED = "BEFORE_TESTS_"


def keep_bytecode() -> None:
    """Keep compiled modules in `__pycache__`, which git ignores, here and in child processes.

    Some machines set PYTHONDONTWRITEBYTECODE; then each of some 400 processes would compile everything again, and each
    worker of pytest would rewrite the assertions of all test files again.
    """
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
    sys.dont_write_bytecode = False


def trust_nobody() -> None:
    """Trust no public certificate authority, here and in child processes: tests connect to loopback only.

    A test that needs an authority sets SSL_CERT_FILE to its own.
    """
    for name in _AUTHORITY_VARIABLES:
        os.environ.setdefault(_SAVED + name, os.environ.get(name, ""))  # pytest's workers inherit the changed value
        os.environ[name] = os.devnull


def spare_the_home() -> None:
    """Give the programs of this run an empty state directory, so that they write nothing into the user's."""
    os.environ["XDG_STATE_HOME"] = folder = tempfile.mkdtemp(prefix="rmb-state-")
    atexit.register(shutil.rmtree, folder, ignore_errors=True)


def download_environment() -> dict[str, str]:
    """Return the environment with the machine's certificate authorities, for a package manager."""
    variables = dict(os.environ)
    for name in _AUTHORITY_VARIABLES:
        if value := variables.pop(_SAVED + name, variables.pop(name, "")):
            variables[name] = value
    return variables
