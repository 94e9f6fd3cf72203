"""Cancels requests of other sites that wait here: for a worker, for a retry, or for their scheduled time."""

from collections import Counter

from rmb_peer.commands.bulk.selection import Selection
from rmb_peer.inspection.store_reader import StoreReader
from rmb_peer.queues.leasing.leases import cancellation
from rmb_peer.queues.received.formats import State, twin_of
from rmb_peer.queues.received.places import LATER
from rmb_peer.queues.received.reading import take_out, walk


def cancel_retries(
    store: StoreReader, selection: Selection, is_dry_run: bool, *, scheduled: bool = False
) -> Counter[int]:
    """Replace each selected retry, or `scheduled` message, by an error for its caller. Return the numbers by sender."""
    counts = Counter[int]()
    now_s = int(store.now_s())
    seen = set[int]()  # a scan can repeat a member
    for one in walk(store, *LATER):
        if not (one.member and one.member.is_scheduled == scheduled and selection.has_command(one.member.command)):
            continue
        if hash(one.value) in seen:
            continue
        seen.add(hash(one.value))
        source, end = cancellation(one.entry, now_s)
        twin = twin_of(source)
        if end.reply_list and selection.has_site(str(twin)):
            counts[twin] += is_dry_run or take_out(store, one, end.reply_list, end.answer, is_declined=True)
    return +counts


def cancel_received(store: StoreReader, uid: str) -> bool:
    """Replace the request with this uid by an error for its caller. Return whether it was waiting."""
    for one in walk(store, *LATER, State.LISTED):
        if uid.encode() in one.value:
            _, end = cancellation(one.entry, int(store.now_s()), "retry" if one.member else "request")
            if end.uid == uid and end.reply_list:
                return take_out(store, one, end.reply_list, end.answer, is_declined=True)
    return False
