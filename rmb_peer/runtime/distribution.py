"""Distinguishes the full package, rmb-peer, from rmb-peer-client, which has only the SDK's modules."""

from importlib.machinery import PathFinder
from os.path import dirname

FULL_PACKAGE_NEEDED = (
    "rmb-peer-client has only the SDK for a gateway's Redis. DirectClient, the pytest fixtures, px and the commands "
    "need the full package, rmb-peer, of the same version: run `pip install .` in its checkout"
)


def is_client_only() -> bool:
    """Return whether the modules of the full package are missing."""
    return PathFinder.find_spec("cli", [dirname(dirname(__file__))]) is None  # noqa: PTH120 - pathlib is slow to import
