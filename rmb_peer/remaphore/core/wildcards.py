"""Wildcard matching of a message's destination pattern against node names (spec remaphore 8).

Matching never raises an exception, even for a malformed pattern.
"""


def matches(pattern: bytes, name: bytes) -> bool:
    """Return whether a message's destination pattern matches a node's name.

    Args:
        pattern: dot-separated, with `*` within a segment or `**` as the last segment.
        name: the node's name. A name that contains `*` never matches.
    """
    if b"*" in name:
        return False
    wanted = pattern.split(b".")
    given = name.split(b".")
    if len(given) < len(wanted):
        return False
    for position, segment in enumerate(wanted):
        if segment == b"**":
            return position == len(wanted) - 1
        if not _segment_matches(segment, given[position]):
            return False
    return len(wanted) == len(given)


def _segment_matches(pattern: bytes, segment: bytes) -> bool:
    before, star, after = pattern.partition(b"*")
    if not star:
        return pattern == segment
    # Prefix and suffix may overlap, as in the Go code: all nodes must agree on what matches.
    return segment.startswith(before) and segment.endswith(after)
