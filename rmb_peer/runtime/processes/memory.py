"""Detection of the memory size of the machine, container or service."""

import os
from contextlib import suppress
from pathlib import Path

CGROUP_LIMITS = (Path("/sys/fs/cgroup/memory.max"), Path("/sys/fs/cgroup/memory/memory.limit_in_bytes"))
"""Memory limit files of cgroup v2 and v1. Without a limit they contain "max" or a huge number."""

OWN_CGROUPS = Path("/proc/self/cgroup")


def memory_bytes() -> int:
    """Return the machine's memory in bytes, or a control group's limit if lower; 0 if unknown."""
    try:
        found = os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES")
    except (OSError, ValueError):
        return 0
    for path in (root.parent / group / root.name for group in _own_groups() for root in CGROUP_LIMITS):
        try:
            text = path.read_text().strip()
        except OSError:
            continue
        if text.isdigit() and int(text) > 0:
            found = min(found, int(text))
    return found


def _own_groups() -> set[Path]:
    """Return the control group that limits this process's memory, and all groups above it, as relative paths."""
    groups = {Path()}
    with suppress(OSError, ValueError):
        for line in OWN_CGROUPS.read_text().splitlines():
            _, controllers, name = line.split(":", 2)
            if not controllers or "memory" in controllers.split(","):
                own = Path(name.lstrip("/"))
                groups.update((own, *own.parents))
    return groups
