"""A copy of the output position beside the output file, which outlives the member's data directory."""

import json
import logging
import os
from contextlib import suppress
from pathlib import Path

from rmb_peer.px.core.state import CLUSTER_ID_BYTES, Era
from rmb_peer.runtime.logs import event, get_logger

_log = get_logger("px")


class Bookmark:
    """The hidden file that records what `member` has printed to the file `output`. Calls may block."""

    def __init__(self, output: Path, member: str, eras: tuple[Era, ...]) -> None:
        self._output = output.resolve()
        self._path = self._output.with_name(f".{self._output.name}.printed")
        self._member = member
        self._eras = eras

    def save(self, printed: int, reported_cluster: bytes) -> None:
        """Record the last printed number and the last reported recovery, if the directory is writable."""
        line = json.dumps([self._member, printed, reported_cluster.hex(), self._eras])
        with (
            suppress(OSError),
            os.fdopen(os.open(self._path, os.O_WRONLY | os.O_CREAT | os.O_NOFOLLOW, 0o600), "w") as file,
        ):
            file.write(line + "\n")  # not truncated first, so that a kill cannot leave it empty

    def load(self) -> tuple[int, bytes]:
        """Return the saved position, but at most the last number that the printed log shares with the current one."""
        if self._output.exists() and self._output.stat().st_size:
            with suppress(OSError, ValueError, TypeError):
                member, printed, reported_cluster, eras = json.loads(self._path.read_text().partition("\n")[0])
                if member == self._member:
                    unshared = set(map(Era._make, eras)).symmetric_difference(self._eras)
                    return min([int(printed), *(era.after for era in unshared)]), bytes.fromhex(reported_cluster)
            text = "the output file has no saved position, so all history is appended; --from N starts later"
            event(_log, logging.WARNING, text, file=str(self._output))
        return 0, bytes(CLUSTER_ID_BYTES)
