"""Suppression of core dumps, which would write secret keys to disk."""

import resource


def write_no_core_dumps() -> None:
    """Disable core dumps for this process and its children.

    Only the soft limit is lowered, so a child can enable them again with `ulimit -S -c`.
    """
    resource.setrlimit(resource.RLIMIT_CORE, (0, resource.getrlimit(resource.RLIMIT_CORE)[1]))
