"""`rmb-peer repair`: drops the damaged writes from a Redis append-only file, and keeps the original."""

import argparse
import json
from collections.abc import Iterator
from pathlib import Path

from rmb_peer.commands.shared.command_line import complain, make_parser
from rmb_peer.embedded import repair
from rmb_peer.embedded.folder import EmbeddedServerFailed, lock_folder
from rmb_peer.embedded.valkey import STORE_FOLDER
from rmb_peer.runtime.configuration.settings import path_type
from rmb_peer.runtime.files.directory_owner import as_owner

PROG = "rmb-peer repair"

_EPILOG = """\
examples:
  rmb-peer repair rmb-data
  rmb-peer repair rmb-data --json

It also converts a snapshot of Valkey 9.0 that Valkey 9.1 rejects.
Stop the gateway or relay first, or your own Redis. The writes before and after the damage stay. Messages in the
dropped writes can be lost or delivered again. The original file is kept, so the disk needs room for a copy.

exit codes: 0 repaired or not damaged, 1 failed, 2 usage
"""


def build_parser() -> argparse.ArgumentParser:
    """Build the argument parser of `rmb-peer repair`."""
    parser = make_parser(PROG, "Repair the append-only file of a gateway's or relay's Redis.", _EPILOG)
    parser.add_argument("data", type=path_type, metavar="DIRECTORY", help=f"the directory that holds {STORE_FOLDER}")
    parser.add_argument("--json", action="store_true", help="print one JSON object for each repaired file")
    return parser


def main(argv: list[str]) -> int:
    """Run `rmb-peer repair` and return its exit code."""
    parser = build_parser()
    flags = parser.parse_args(argv)
    store = flags.data / STORE_FOLDER
    try:
        if not (store / repair.MANIFEST).is_file():
            parser.error(f"{store} has no append-only file: give the data directory that the error names")
        with lock_folder(flags.data), as_owner(flags.data):
            for text, fields in _repair(store):
                print(json.dumps(fields) if flags.json else text)
    except (EmbeddedServerFailed, OSError) as error:
        complain(PROG, f"{error}. No original file was lost; run this again once that is fixed")
        return 1
    if not flags.json:
        print("The writes since the last compaction can be loaded.")
        print("If Redis cannot load the base file, restore a backup.")
    return 0


def _repair(store: Path) -> Iterator[tuple[str, dict[str, object]]]:
    repair.trim_zeros(store)
    if original := repair.convert_old_snapshot(store, is_foreign=True):
        text = f"Converted the snapshot for Valkey 9.1 and later. Valkey 9.0 needs the original, {original}"
        yield text, {"file": str(original.with_suffix("")), "original": str(original), "dropped": []}
    for path, damage in repair.damaged_files(store).items():
        loss = repair.describe_loss(path, damage) or f"only zero bytes from {path.name}"
        original = repair.drop_damage(path, damage)
        ranges = [{"offset": part.start, "bytes": part.end - part.start} for part in damage]
        yield (
            f"Dropped {loss}. The original is {original}",
            {"file": str(path), "original": str(original), "dropped": ranges},
        )
