"""How a member's status shows removals. In the messages, `{0}` is a member's name."""

from typing import Any

REMOVED = (
    "{0} was removed from the cluster, and can neither read nor write; "
    "to undo that, run at another member: px members CONFIG.json add {0}"
)
OLD_RELEASE = "{0} runs a release before 0.6.0, which still serves removed members: upgrade it"


def is_removed(status: dict[str, Any]) -> bool:
    """Return whether the member that reported `status` was removed from the cluster."""
    return "removed" in status and status["member"] in status["removed"]
