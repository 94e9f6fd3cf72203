"""A site's place in its named network, as one line for `status` and `doctor`."""

from collections.abc import Mapping, Sequence
from typing import Any

from rmb_peer.runtime.display.durations import span_text

PARTNERS_MAX = 5
"""Maximum number of partners that the line names."""


def network_text(summary: Mapping[str, Any]) -> str:
    """Return the line for a `NetworkView.summary`."""
    groups = ", ".join(map(str, summary.get("groups") or ())) or "none"
    site = summary.get("site") or "a site without a name"
    partners = _partners_text(summary.get("partners") or ())
    text = f"{summary.get('name') or 'unknown'}, as {site}; groups: {groups}{partners}; directory {age_text(summary)}"
    if recovery := summary.get("recovery_key"):
        text += f"; recovery key {str(recovery)[:32]}…"
    if generation := summary.get("generation"):
        text += f"; signing key of generation {generation}"
    return text


def age_text(summary: Mapping[str, Any]) -> str:
    """Return when a relay last confirmed the site's copy of the directory."""
    age_s = summary.get("confirmed_s_ago")
    return "not read yet" if age_s is None else f"confirmed {span_text(age_s)} ago" if age_s else "confirmed just now"


def _partners_text(partners: Sequence[Mapping[str, Any]]) -> str:
    texts = [
        f"{one['name']} ({one['sites']} shared with us{'' if one['shared'] else ', but this site is not shared'})"
        for one in sorted(partners, key=lambda one: not one["shared"])[:PARTNERS_MAX]
    ]
    more = f" and {len(partners) - PARTNERS_MAX} more" if len(partners) > PARTNERS_MAX else ""
    return f"; partners: {', '.join(texts)}{more}" if texts else ""
