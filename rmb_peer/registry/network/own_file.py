"""The file in a site directory from which a restored relay learns the site's id and keys again."""

import json
import logging
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from rmb_peer.protocol.directory.entry import Entry
from rmb_peer.protocol.directory.facts import Site, fact_of, site_place
from rmb_peer.protocol.twin_record import SignedTwin
from rmb_peer.registry.network.relay_file import UNUSABLE, read_entries, read_field
from rmb_peer.runtime.files.directory_owner import as_owner
from rmb_peer.runtime.files.output_files import replacing
from rmb_peer.runtime.logs import event, get_logger

_LOG = get_logger("registry")


def read_own_file(path: Path) -> list[Entry]:
    """Return the entries, unverified; none if the file is missing, or is unusable, which is logged."""
    try:
        return read_entries(path)
    except UNUSABLE as error:
        event(_LOG, logging.WARNING, "the saved entries of this site are not used", file=str(path), reason=str(error))
        return []


def saved_site(path: Path) -> Site | None:
    """Return the id and name that the site had last, even if the key that signed them has been replaced."""
    with as_owner(path.parent):
        return next((fact for fact in map(fact_of, read_own_file(path)) if isinstance(fact, Site)), None)


def saved_record(path: Path) -> SignedTwin | None:
    """Return the site's latest record, verified; `None` if no change of its keys has been saved."""
    with suppress(*UNUSABLE):  # the field is optional, and `read_own_file` reports a damaged file
        record = SignedTwin.from_json(read_field(path, "record"))
        record.verify()
        return record
    return None


def save_record(path: Path, record: SignedTwin) -> None:
    """Save a record if it is the site's, and is newer than the saved one or has its first change of keys."""
    twin = record.twin
    saved = saved_record(path)
    is_new = saved.twin.version < twin.version if saved else twin.keys or twin.roots
    if is_new and _lists(entries := read_own_file(path), twin.id):
        write_own_file(path, entries, record.with_prekey(b""))


def _lists(entries: Sequence[Entry], twin_id: int) -> bool:
    return any(entry.place == site_place(twin_id) for entry in entries)


def write_own_file(path: Path, entries: Sequence[Entry], record: SignedTwin | None = None) -> bool:
    """Replace the file atomically, or log why that has failed and return false. The record is kept by default."""
    fields: dict[str, object] = {"entries": [entry.to_json() for entry in entries]}
    if record or ((record := saved_record(path)) and _lists(entries, record.twin.id)):
        fields["record"] = record.to_json()
    try:
        with replacing(path) as part:
            part.write_text(json.dumps(fields), encoding="utf-8")
    except OSError as error:
        event(_LOG, logging.WARNING, "cannot save the entries of this site", file=str(path), reason=error.strerror)
        return False
    return True
