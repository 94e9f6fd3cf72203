"""The programs of the first release or of a later one, out of the repository's history."""

import subprocess
from pathlib import Path

import pytest

COMMIT = "74f9a51"
OLDEST_PEER = "4f3fc0d66"
"""Version 0.11.0: the oldest that today's relay admits."""

ROOT = Path(__file__).parents[2]


def first_release(folder: Path, commit: str = COMMIT) -> dict[str, str]:
    """The environment in which `python -m rmb_peer` and `python -m relay` are those. Skips without history."""
    try:
        archive = subprocess.run(
            ["git", "archive", commit, "rmb_peer", "relay"], cwd=ROOT, capture_output=True, check=True
        )
    except (OSError, subprocess.CalledProcessError):
        pytest.skip(f"commit {commit} is not here")
    folder.mkdir()
    subprocess.run(["tar", "-x", "-C", folder], input=archive.stdout, check=True)
    return {"PYTHONPATH": str(folder), "PYTHONSAFEPATH": "1"}
