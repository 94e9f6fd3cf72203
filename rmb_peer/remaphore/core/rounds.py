"""Which signals count for a barrier that is used again and again (`remaphore wait --name`).

A round uses one signal of each peer. A barrier that needs only some peers opens before the others have sent, and their
late signals must not open the next round.
"""

import json
from collections.abc import Iterable
from typing import Literal


class Round:
    """One wait at a named barrier."""

    def __init__(self, record: bytes | None, began_ns: int, retention_ns: int = 0) -> None:
        """Continue after the round that has left `record`, if any. `retention_ns` is `--retention`, or 0.

        Raises:
            ValueError: the record is damaged.
        """
        self._began_ns = began_ns
        self._counted: set[str] = set()
        try:
            earlier = json.loads(record) if record else {"used": {}, "missed": []}
            self._used_ns = {peer: int(time_ns) for peer, time_ns in earlier["used"].items()}
            self._missed = set(earlier["missed"])
        except (KeyError, TypeError, AttributeError, OverflowError) as error:
            raise ValueError(error) from None
        if retention_ns:
            last_round_ns = max(self._used_ns.values(), default=began_ns)
            self._began_ns = min(began_ns, last_round_ns + retention_ns + 1)

    def judge(self, sender: bytes, time_ns: int) -> Literal["counts", "late", "other round"]:
        """Assign a signal to a round. Call this for the oldest first.

        The next signal of a peer that missed the last round is late, unless this round had begun when it was sent.
        A round begins with the wait, with the first signal that counts, or when the last round is past the retention.
        """
        peer = sender.hex()
        if peer in self._counted or time_ns <= self._used_ns.get(peer, 0):
            return "other round"
        self._used_ns[peer] = time_ns
        if peer in self._missed and not self._counted and time_ns < self._began_ns:
            self._missed.remove(peer)
            return "late"
        self._counted.add(peer)
        return "counts"

    def record(self, members: Iterable[bytes]) -> bytes:
        """Return what the next round must know. `members` are the public keys of the peers that could count."""
        missed = {member.hex() for member in members} - self._counted
        return json.dumps({"used": self._used_ns, "missed": sorted(missed)}).encode()
