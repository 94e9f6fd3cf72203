"""The level of a problem: whether it wakes somebody, or can wait. The shipped alert rules have the same two lists."""

from rmb_peer.runtime.problems import Severity

WAKING_WARNINGS = frozenset(
    ("access_denies_all", "calls_failing", "certificate_expired", "disk_exhausted", "durable_failed", "retries_ending")
)

ERRORS_THAT_CAN_WAIT = frozenset(
    (
        *("access_held_closed", "caller_letters_dropped", "command_unknown"),
        *("connections_dropping", "connections_without_socket", "dead_letters_near_limit"),
        *("deny_group_unknown", "directory_key_replaced", "directory_overdue", "disk_not_persistent", "name_ignored"),
        *("network_changes_dropped", "network_primary_silent", "network_relay_silent", "partner_data_unused"),
        "partner_down",
        *("partner_export_limit", "partner_ids_used_here", "partner_ids_used_there", "partner_import_limit"),
        *("partner_may_resume", "partner_more_problems", "process_down", "registry_copy_failing"),
        *("registry_unavailable", "reload_rejected", "standby_blocked", "standby_not_ready", "standby_unreliable"),
        "topic_without_partner",
    )
)


def wakes(code: str, severity: str) -> bool:
    """Return whether a problem has the level `wake`. An unknown code has it unless it is a warning."""
    return code in WAKING_WARNINGS or (severity != Severity.WARNING and code not in ERRORS_THAT_CAN_WAIT)
