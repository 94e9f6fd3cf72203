"""Raises the process's limit on open files, for programs that hold many connections."""

import resource

OPEN_FILES = 524_288
"""Desired open-file limit, the same as in other relays (spec rmb 8.2). Each connection needs one file."""


def raise_open_files() -> None:
    """Raise the soft open-file limit to `OPEN_FILES`, or as far as the system allows."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = OPEN_FILES if hard == resource.RLIM_INFINITY else min(hard, OPEN_FILES)
    while soft != resource.RLIM_INFINITY and soft < wanted:
        try:
            resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))
            return
        except (ValueError, OSError):  # macOS has a lower limit than it reports
            wanted //= 2
