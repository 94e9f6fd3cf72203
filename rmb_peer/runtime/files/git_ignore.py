"""Keeps `git add .` from taking the keys and data in a directory that a program creates inside a user's project."""

from contextlib import suppress
from functools import partial
from pathlib import Path

from rmb_peer.runtime.files.directory_owner import open_output
from rmb_peer.runtime.files.disk_sync import sync_file
from rmb_peer.runtime.files.output_files import make_directory

GIT_IGNORE = ".gitignore"

DATA = "# Keys and stored data must not be committed.\n*\n"
SITE = f"{DATA}!{GIT_IGNORE}\n!*.toml\n"
KEYS = "# Private keys must not be committed.\n*.key\n"
"""The rules for a data directory, for a site's directory, and for one with certificates and settings."""


def make_ignored_directory(directory: Path, rules: str = DATA, mode: int = 0o700) -> None:
    """Create a missing directory with a `.gitignore`. An existing one gets none, since it may hold the user's files."""
    if directory.is_dir():
        return
    make_directory(directory, mode)
    try:
        with (
            suppress(FileExistsError),  # another process was faster
            open(directory / GIT_IGNORE, "xb", buffering=0, opener=partial(open_output, mode=0o600)) as file,
        ):
            file.write(rules.encode())
            sync_file(file.fileno())
    except OSError as error:
        with suppress(OSError):  # otherwise the next attempt would find a directory, and write no rules
            (directory / GIT_IGNORE).unlink(missing_ok=True)
            directory.rmdir()
        raise OSError(error.errno, error.strerror, str(directory)) from None
