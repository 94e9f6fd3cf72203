"""The columns of a one-way message's row, for `rmb-peer where` and the status page. No I/O."""

from rmb_peer.inspection.store_reader import clock_text
from rmb_peer.queues.codec.tracking import Row

HEADS = ("key or uid", "site", "command", "state", "since", "why")


def row_texts(row: Row) -> tuple[str, ...]:
    """Return a text for each of `HEADS`; empty if there is none."""
    notes = row.work if row.work != row.state else "", f"due {clock_text(row.due)[:16]}" if row.due else "", row.why
    since = clock_text(row.since)[:19] if row.since else ""
    return row.key or row.uid, row.site, row.command, row.state, since, "; ".join(filter(None, notes))
