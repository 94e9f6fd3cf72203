"""Retries the dead letters for which their receiver has asked. It blocks, so the gateway runs it in a thread."""

from collections.abc import Callable, Collection

from rmb_peer.durable.endings import Ending
from rmb_peer.durable.letters.letter import Letter, fields_of, sites_of
from rmb_peer.durable.letters.reader import LetterReader
from rmb_peer.durable.letters.versions import RejectedReplacements
from rmb_peer.durable.resending.retry import CANCELLED, RESTORED, Retry
from rmb_peer.protocol.pb.durable_pb2 import Resend
from rmb_peer.queues import keys
from rmb_peer.queues.dead.dead_totals import FAILED_FIELD
from rmb_peer.queues.keys import CLIENT_LIST_PREFIX

PATIENCE_S = 2.0
"""Seconds that a retry waits for room. The receiver then asks again for the rest."""

_STAYS = {CANCELLED: Resend.GONE, RESTORED: Resend.UNFIT}
"""The outcomes for the reasons of `Retry`. Any other reason is a lack of room."""


def resend(store: LetterReader, uids: Collection[str], is_asker: Callable[[str], bool]) -> dict[str, Resend.Outcome]:
    """Return the outcome for each uid. `is_asker` returns whether a letter's destination is the asking site."""
    outcomes = dict.fromkeys(uids, Resend.GONE)
    chosen: dict[str, str] = {}

    def on_stay(letter_id: str, reason: str) -> None:
        outcomes[chosen[letter_id]] = _STAYS.get(reason, Resend.LATER)

    retry = Retry(store, PATIENCE_S, on_stay)
    replacements = RejectedReplacements(store.letters(), store.site_names())
    acknowledged = store.dead_totals().text(FAILED_FIELD)
    for letter in store.letters():
        if letter.uid not in outcomes or not letter.is_failure or letter.list_name:
            continue
        sites = sites_of(letter, fields_of(letter))
        if sites and not all(map(is_asker, sites)):  # a message to several sites has a letter for each
            continue
        if replacements.outdates(letter):
            continue
        if (outcome := _why_left(letter, acknowledged) if sites else Resend.UNFIT) is None:
            chosen[letter.id] = letter.uid
            retry.add(letter, restored=False)
        else:
            outcomes[letter.uid] = outcome
    for letter_id in retry.run():
        outcomes[chosen[letter_id]] = Resend.RESENT
    return outcomes


def _why_left(letter: Letter, acknowledged: str) -> Resend.Outcome | None:
    if letter.ending is not Ending.FAILED or letter.goes_back_to != keys.LOCAL_REQUESTS:
        return Resend.UNFIT
    if not letter.follows(acknowledged):
        return Resend.ACKNOWLEDGED
    return Resend.TOLD if _may_have_told(letter) else None


def _may_have_told(letter: Letter) -> bool:
    """Return whether a program may have read the error. A library listens only until the receipt that it wants."""
    fields = fields_of(letter)
    reply_list = str(fields.get("ret") or "")
    return bool(reply_list) and (fields.get("receipt") == "finished" or not reply_list.startswith(CLIENT_LIST_PREFIX))
