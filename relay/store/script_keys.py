"""The keys of the Lua files that the scripts of both the registry and the directory begin with."""

from relay.store import keys

SCRIPT_KEYS = (
    keys.EXCLUSIONS,
    keys.EXCLUDED_IDS,
    keys.EXCLUSION_CHANGES,
    keys.REGISTRY_LAST_CHANGE,
    keys.DELETED_KEYS,
    keys.REGISTRY_ACCOUNTS,
    keys.REGISTRY_RECORDS,
)
"""The keys of `exclusion.lua`."""

DELETION_KEYS = (
    *SCRIPT_KEYS,
    keys.REGISTRY_IDS,
    keys.REGISTRY_CHANGES,
    keys.REGISTRY_KEYS,
    keys.REGISTRY_NAMES,
    keys.PREKEY_MARKS,
    keys.REGISTRY_FORMER_NAMES,
)
"""The keys of `deletion.lua`."""
