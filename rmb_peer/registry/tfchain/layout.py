"""A check that a chain stores twins in the format that this backend decodes (spec tfchain 2, "Across versions").

It inspects the runtime metadata, because the runtime version alone does not determine the format. No I/O.
"""

from typing import Any

TWIN_FIELDS = ("id", "account_id", "relay", "entities", "pk")
CALLS = ("create_twin", "update_twin", "user_accept_tc")
PALLET = "TfgridModule"


def wrong_with(metadata: Any) -> str | None:
    """Return why a blockchain cannot serve as the twin registry, or `None` if it can.

    It must be a tfchain version whose twin records have the expected fields, including their relays.

    Args:
        metadata: the description of the chain's types and calls (the decoded `MetadataVersioned` of its runtime).
    """
    if metadata.portable_registry is None:
        return "its runtime does not describe its types: it is too old"
    pallet = metadata.get_metadata_pallet(PALLET)
    if pallet is None:
        return f"its runtime has no {PALLET}"
    storage = {item.value["name"]: item.value["type"] for item in pallet.storage or ()}
    if "Twins" not in storage or "TwinIdByAccountID" not in storage:
        return f"its {PALLET} keeps no twins"
    twin = _definition(metadata, storage["Twins"].get("Map", {}).get("value")).get("composite", {})
    fields = tuple(str(field["name"]) for field in twin.get("fields", ()))
    if fields != TWIN_FIELDS:
        return f"it keeps twins in another form ({', '.join(fields) or 'unknown'}): it is too old, or too new"
    calls = _definition(metadata, (pallet.value["calls"] or {}).get("ty")).get("variant", {})
    missing = set(CALLS) - {call["name"] for call in calls.get("variants", ())}
    return f"its {PALLET} lacks {', '.join(sorted(missing))}" if missing else None


def _definition(metadata: Any, type_name: Any) -> dict[str, Any]:
    """Look up a data type in `metadata`, the blockchain's description of its types; return its definition, or `{}`.

    `type_name` is the type's numeric id, optionally with the prefix `scale_info::`.
    """
    number = str(type_name).removeprefix("scale_info::")
    for entry in metadata.portable_registry["types"].value:
        if str(entry["id"]) == number:
            found = entry["type"]["def"]
            return found if isinstance(found, dict) else {}
    return {}
