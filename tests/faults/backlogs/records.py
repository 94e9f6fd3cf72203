"""The messages, and the file in which a reader records them. It imports nothing from the product."""

import signal
from collections import Counter
from itertools import pairwise
from pathlib import Path

MESSAGE_BYTES = 200
PAUSE_S = 0.2
"""What a message costs the reader, once it has as many records as the file `quick` says."""


def message(author: str, number: int) -> str:
    return f"{author} {number} ".ljust(MESSAGE_BYTES, ".")


def violations(accepted: list[str], recorded: list[str], *, is_ordered: bool) -> list[str]:
    """Compare the records with the accepted messages. Order is promised only among those of one author."""
    counts = Counter(recorded)
    places = {text: (text.split()[0], place) for place, text in enumerate(accepted)}
    by_author = sorted((text for text in counts if text in places), key=lambda text: places[text][0])
    found = {
        "lost": [text for text in accepted if text not in counts],
        "repeated": [text for text, count in counts.items() if count > 1],
        "damaged": [text for text in counts if text not in places],
        "overtaken": [second for first, second in pairwise(by_author) if is_ordered and places[second] < places[first]],
    }
    return [f"{len(texts)} {kind}, first {texts[0].rstrip('. ')!r}" for kind, texts in found.items() if texts]


class Recorder:
    """The reader's side: it appends to the file `records` in the working directory, and notes SIGTERM."""

    def __init__(self) -> None:
        self.count = Path("records").read_bytes().count(b"\n")
        self.is_stopping = False
        self._file = Path("records").open("ab", buffering=0)  # noqa: SIM115 - open until the program ends
        self._quick_until = 0
        signal.signal(signal.SIGTERM, self._stop)

    def quick_count(self) -> int:
        """Return how many of the next messages need no pause."""
        if self.count >= self._quick_until:
            self._quick_until = int(Path("quick").read_text())
        return max(0, self._quick_until - self.count)

    def record(self, data: bytes) -> float:
        """Record a message, and return the seconds for which the reader must pause."""
        self._file.write(data + b"\n")
        self.count += 1
        return 0 if self.is_stopping or self.quick_count() else PAUSE_S

    def _stop(self, *_: object) -> None:
        self.is_stopping = True
