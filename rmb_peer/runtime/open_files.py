"""Raises the process's limit on open files, for programs that hold many connections."""

import resource

OPEN_FILES = 524_288
"""Desired open-file limit, the same as in other relays (spec rmb 8.2). Each connection needs one file."""


def raise_open_files() -> None:
    """Raise the soft open-file limit to `OPEN_FILES`, or to the hard limit if that is lower."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = OPEN_FILES if hard == resource.RLIM_INFINITY else min(hard, OPEN_FILES)
    if soft == resource.RLIM_INFINITY or soft >= wanted:
        return
    resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))
