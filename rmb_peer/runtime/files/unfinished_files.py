"""Removal of the temporary files that `output_files.replacing` leaves behind when its process is killed."""

from pathlib import Path


def remove_unfinished(directory: Path, pattern: str) -> None:
    """Delete the temporary files that interrupted atomic writes have left in `directory`.

    `pattern` is a glob for the names of the target files. No write to them may be in progress.
    """
    for path in directory.glob(f".{pattern}.{'[0-9a-f]' * 8}"):
        path.unlink(missing_ok=True)
