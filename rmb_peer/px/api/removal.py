"""How a member's status shows removals. In the messages, `{0}` is a member's name."""

from typing import Any

WAS_REMOVED = "{0} was removed from the cluster, and can neither read nor write"
UNDO_REMOVAL = "to undo that, run at another member: px members CONFIG.json add {0}"
REMOVED = f"{WAS_REMOVED}; {UNDO_REMOVAL}"


def is_removed(status: dict[str, Any]) -> bool:
    """Return whether the member that reported `status` was removed from the cluster."""
    return status["member"] in status["removed"]
