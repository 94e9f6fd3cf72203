"""A site's place in its named network, as one line for `status` and `doctor`."""

from collections.abc import Mapping
from typing import Any

from rmb_peer.runtime.durations import span_text


def network_text(summary: Mapping[str, Any]) -> str:
    """Return the line for a `NetworkView.summary`."""
    groups = ", ".join(map(str, summary.get("groups") or ())) or "none"
    age_s = summary.get("confirmed_s_ago")
    age = "not read yet" if age_s is None else f"confirmed {span_text(age_s)} ago" if age_s else "confirmed just now"
    site = summary.get("site") or "a site without a name"
    return f"{summary.get('name') or 'unknown'}, as {site}; groups: {groups}; directory {age}"
