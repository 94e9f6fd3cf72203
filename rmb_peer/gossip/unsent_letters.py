"""Tracks the dead letters of publications that no other site has confirmed, so that the status can report them."""

import orjson

from rmb_peer.gossip.store import TopicStore
from rmb_peer.protocol.names import TOPIC_COMMAND

SEARCHED_MAX = 200
"""Number of dead letters that one search examines. Redis serves nobody else meanwhile."""


def letter_command(topic: str) -> str:
    """Return the command by which `rmb-peer dead` shows and selects a topic's unsent messages."""
    return f"{TOPIC_COMMAND}:{topic}"


def with_command(topic: str, request: bytes) -> bytes:
    """Add the `letter_command` to the JSON of a publish request. A retry ignores that field."""
    return _prefix(topic) + request.removeprefix(b"{")


class UnsentLetters:
    """The topics that have such letters. They are stored, so a restart does not end the warning.

    Attributes:
        newest: the id of the newest letter, by topic name. The first topic is reviewed next.
    """

    def __init__(self, store: TopicStore) -> None:
        self._store = store
        self.newest: dict[str, str] = {}

    async def recall(self) -> None:
        """Continue with the topics of the last run."""
        self.newest = {topic: found.decode() for topic, found in (await self._store.unsent()).items()} | self.newest

    async def note(self, topic: str) -> None:
        """Remember the letters that were just stored for a topic."""
        if found := await self._store.newest_letter(_prefix(topic), "+", SEARCHED_MAX):
            self.newest[topic] = found
            await self._store.keep_unsent(topic, found)

    async def review(self) -> None:
        """Check the next topic, and forget it if its letters are gone. Call this regularly."""
        if not self.newest:
            return
        topic, known = next(iter(self.newest.items()))
        found = await self._store.newest_letter(_prefix(topic), known, SEARCHED_MAX)
        if self.newest[topic] == known:  # otherwise a newer letter was stored meanwhile
            del self.newest[topic]
            if found:
                self.newest[topic] = found
            if found != known:
                await self._store.keep_unsent(topic, found)


def _prefix(topic: str) -> bytes:
    return b'{"cmd":%b,' % orjson.dumps(letter_command(topic))
