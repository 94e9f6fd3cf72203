"""Checks a message's file before its handler runs. A handler that succeeded without it would lose the file."""

import os
from pathlib import Path

_NO_FILE = 415
_ADVICE = (
    "retry the dead letter at the sender. If all files fail, first give the worker the group"
    " of the gateway's directory `files`, and mount that at the same path in a container"
)


def file_error(path: str, size_bytes: int) -> tuple[int, str] | None:
    """Return the error for a file that cannot be opened, or has another size."""
    try:
        with Path(path).open("rb") as file:
            found_bytes = os.fstat(file.fileno()).st_size
    except OSError as error:
        cause = f"{error.strerror}: {path}"
    else:
        if found_bytes == size_bytes:
            return None
        cause = f"{path} has {found_bytes} bytes instead of {size_bytes}"
    return _NO_FILE, f"the worker cannot read the file ({cause}): {_ADVICE}"
