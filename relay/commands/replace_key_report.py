"""What `rmb-relay replace-key` shows: the changes, the limits of the review, and the next steps."""

import shlex
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from relay.commands.common import print_table, printable
from relay.directory.arrivals import UNKNOWN, Arrivals
from relay.directory.history.wording import describe
from relay.network.recovery.review import EARLIER, Review
from relay.signin.invitations import RelayDescription
from rmb_peer.protocol.directory.entry import Entry
from rmb_peer.protocol.directory.facts import Membership, Naming, Retirement, Site, fact_of, removal_place, site_place
from rmb_peer.protocol.directory.partner_facts import Export
from rmb_peer.protocol.directory.state import Directory
from rmb_peer.protocol.site_names import twin_label, twin_labels


def time_text(at_us: int) -> str:
    """Return a local time in the form that `--since` takes."""
    return datetime.fromtimestamp(at_us // 10**6, UTC).astimezone().isoformat()


def listed(review: Review, arrivals: Arrivals) -> list[dict[str, Any]]:
    """Return the changes as JSON objects. Names come from the kept values, where there are any."""
    present = {place: values[-1].entry for place, values in arrivals.places.items()}
    names = Directory((present | review.kept).values())
    kept = Directory(review.kept.values())
    return [
        {
            "id": change.id,
            "time_s": None if change.origin == UNKNOWN else change.at_us / 1e6,
            "origin": change.origin,
            "keep": change.is_kept,
            "entries": [
                {"place": str(entry.place), "value": entry.value, "text": _text(entry, before, names, kept)}
                for entry, before in change.entries
            ],
        }
        for change in review.changes
    ]


def _text(entry: Entry, before: Entry | None, names: Directory, kept: Directory) -> str:
    fact = fact_of(entry)
    line = fact and describe(fact, before and fact_of(before), names, None)
    if not line:
        return f"repeated {entry.place}"
    if line.twin and line.site and (holder := kept.holder(line.site)) not in (None, line.twin):
        return f"{line.text}; the {line.site} that stays is twin {holder}"
    return line.text


def print_changes(review: Review, arrivals: Arrivals, since_us: int) -> None:
    """Print the changes as a table, with a row for each entry."""
    rows = []
    for change in listed(review, arrivals):
        when = time_text(change["time_s"] * 1e6) if change["time_s"] else "-"
        head = [change["id"], {True: "keep", False: "drop", None: "ask"}[change["keep"]], when, change["origin"]]
        rows += [[*([""] * len(head) if at else head), one["text"]] for at, one in enumerate(change["entries"])]
    print(f"Changes since {time_text(since_us)}: {len(review.changes)}")
    if rows:
        print_table(("id", "action", "arrived", "origin", "change"), rows)
    for word, relay in review.relays.items():
        if word not in review.undecided:
            removal = Retirement(relay.key)
            if_kept = "stays removed, and may still forward its messages" if removal.place in review.kept else "stays"
            action = "is removed" if removal in review.retirements else if_kept
            print(f"The relay {printable(word)} {action}.")


def questions(review: Review, arrivals: Arrivals) -> dict[str, str]:
    """Return what the operator must decide, by the word that chooses it."""
    texts = {
        one["id"]: f"{'; '.join(entry['text'] for entry in one['entries'])}. "
        "Keep it if you made or repeated this change, at any relay or before a restore"
        for one in listed(review, arrivals)
    }
    texts[UNKNOWN] = "the changes of unknown origin may be forged. Keep them if you recognise them"
    for word, relay in review.relays.items():
        texts[word] = (
            f"the relay {relay.name} gets no new keys. Keep it only if neither its data nor a backup has leaked"
        )
    if review.earlier:
        texts[EARLIER] = (
            f"--since may be too late: {len(review.earlier)} entries came from elsewhere before it, the last at "
            f"{time_text(review.earlier[-1].at_us)}. Keep them only if another primary or a restore explains them"
        )
    return {word: printable(texts[word]) for word in review.undecided}


def flags_for(word: str, review: Review) -> str:
    """Return the two ways to answer a question with flags."""
    quoted = printable(shlex.quote(word))
    other = f"--since {time_text(review.earlier[0].at_us)}" if word == EARLIER else f"--drop {quoted}"
    return f"--keep {quoted} or {other}"


def warnings(review: Review, arrivals: Arrivals, since_us: int, *, is_void: bool) -> list[str]:
    """Return what the operator must know to judge the changes."""
    lines = []
    if is_void:
        lines.append("another relay has replaced the key already: this undoes all that was changed there since")
    if arrivals.start_us > since_us:
        lines.append(f"this relay's notes begin at {time_text(arrivals.start_us)}: check the changes of unknown origin")
    if review.uncertain:
        places = printable(", ".join(map(str, review.uncertain)))
        lines.append(f"{len(review.uncertain)} entries changed too often, and may get an older value: {places}")
    if undone := [one.id for one in review.changes if one.is_kept is False and one.takes_rights]:
        lines.append(f"dropping these changes gives rights back: {', '.join(undone)}")
    if dropped := _dropped_sites(review):
        lines.append(f"these sites are dropped, and would need a new invitation: {printable(dropped)}")
    if missing := _missing_sites(arrivals):
        advice = "To keep them, let them connect to this relay before you replace the key"
        lines.append(f"these sites have not returned since a restore, and must join again: {missing}. {advice}")
    if any(review.unlisted.values()):
        counts = f"{review.unlisted[True]} kept, {review.unlisted[False]} dropped"
        lines.append(f"entries from elsewhere that are not listed, such as history and invitations: {counts}")
    return lines


def _dropped_sites(review: Review) -> str:
    facts = (fact_of(entry) for change in review.changes if change.is_kept is False for entry, _ in change.entries)
    sites = {fact.twin_id: fact.name for fact in facts if isinstance(fact, Site) and fact.place not in review.kept}
    return twin_labels(sites, {twin_id: name for twin_id, name in sites.items() if name})


def _missing_sites(arrivals: Arrivals) -> str:
    """Name the sites that other entries refer to, but whose own entry has never arrived."""
    twins: set[int] = set()
    names: dict[int, str] = {}
    for values in arrivals.places.values():
        match fact_of(values[-1].entry):
            case Export(twin_id=twin, name=str(name)) | Naming(name, int(twin)):
                names[twin] = name
            case Export(twin_id=twin) | Membership(twin, is_member=True):
                twins.add(twin)
    known = arrivals.places.keys()
    missing = [twin for twin in sorted({*twins, *names}) if known.isdisjoint([site_place(twin), removal_place(twin)])]
    return ", ".join(twin_label(twin, names) for twin in missing)


def next_steps(directory: Directory, about: RelayDescription | None, key_file: Path | None) -> list[str]:
    """Return what remains to be done after a replacement."""
    flag = f" with --key-file {printable(str(key_file))}" if key_file else ""
    lines = [f"start the relay{flag} at the same address: sites and partners then follow by themselves"]
    if len(directory.relays) > 1:
        lines.append("other relays follow without the signing key: to get it, one must join again with a new --data")
    if about and about.tls_pin is None and about.url.startswith("wss:"):
        lines.append("if the key of the TLS certificate has leaked too, revoke and replace it; no backup holds it")
    return [*lines, "create new invitations and a new backup, and take the recovery key offline again"]
