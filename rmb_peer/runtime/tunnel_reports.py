"""What `rmb-peer tunnels` and its gateway know of each other; see "Tables" in connections/DESIGN.md. No I/O."""

import hashlib
from dataclasses import dataclass
from typing import NamedTuple

import orjson

REPORT = b"\xff"
"""The first byte of a report on the gateway's local socket or list. No `Kind` of a connection's message has it."""

QUESTION = b"\xfe"
"""Likewise, the first byte of a `Question` and of its `Verdict`."""

OWN_SITE = "(own)"
"""The word in `allowed_as` for a request from the serving site itself, which may always call."""

STARTING = "starting"
"""The state of an entry that has neither run nor failed yet."""

TEXT_CHARS_MAX = 400


@dataclass(frozen=True, slots=True)
class Outline:
    """What a gateway needs of the tables in a file.

    Attributes:
        names: the names of all entries.
        allow: each served command, with who may call it. The file's groups are replaced by their members.
        digest: the same for files with the same tables and access rules; empty if there is no table.
        sites: the site names to which the forwards lead.
        proxied_sites: the site names in the proxies' `to`.
    """

    names: tuple[str, ...] = ()
    allow: tuple[tuple[str, tuple[str, ...]], ...] = ()
    digest: str = ""
    sites: tuple[str, ...] = ()
    proxied_sites: tuple[str, ...] = ()


class Report(NamedTuple):
    """The state of one process of `rmb-peer tunnels`.

    Attributes:
        load: random, and new after each reload.
        digest: that of its tables.
        failure: why its last reload was rejected; empty if it was not.
        states: by entry, why it is not running; empty if it is.
        stopping: whether it only finishes its requests and connections.
        finishing: the entries that were stopped, but still have requests or connections.
    """

    load: str
    digest: str
    failure: str
    states: dict[str, str]
    stopping: bool = False
    finishing: tuple[str, ...] = ()

    @property
    def client_name(self) -> str:
        """The name that the process gives its Redis connection for as long as this report is true."""
        return f"rmb-tunnels-{hashlib.sha256(self.encode()).hexdigest()[:24]}"

    def encode(self) -> bytes:
        """Return the bytes that follow `REPORT`."""
        states = {name: text[:TEXT_CHARS_MAX] for name, text in self.states.items()}
        return orjson.dumps(list(self._replace(failure=self.failure[:TEXT_CHARS_MAX], states=states)))

    @classmethod
    def decode(cls, data: bytes) -> "Report":
        """Parse the result of `encode`, or raise `ValueError`."""
        match orjson.loads(data):
            case [str(load), str(digest), str(failure), dict(states), bool(stopping), list(finishing), *_]:
                texts = {name: str(text)[:TEXT_CHARS_MAX] for name, text in states.items()}
                return cls(load, digest, failure[:TEXT_CHARS_MAX], texts, stopping, tuple(map(str, finishing)))
        raise ValueError("malformed report")


class Question(NamedTuple):
    """Asks which words of a command's table allow a twin now. `digest` is that of the asking process's tables."""

    id: str
    digest: str
    twin: int
    command: str

    def encode(self) -> bytes:
        """Return the bytes that follow `QUESTION`."""
        return orjson.dumps(list(self))

    @classmethod
    def decode(cls, data: bytes) -> "Question":
        """Parse the result of `encode`, or raise `ValueError`."""
        match orjson.loads(data):
            case [str(id_), str(digest), int(twin), str(command), *_] if len(id_) <= TEXT_CHARS_MAX:
                return cls(id_, digest, twin, command)
        raise ValueError("malformed question")


class Verdict(NamedTuple):
    """The answer to a `Question`. `digest` and `load` are the field `loaded` of the gateway's status."""

    id: str
    digest: str
    load: str
    words: list[str]

    def encode(self) -> bytes:
        """Return the bytes that follow `QUESTION`."""
        return orjson.dumps(list(self))

    @classmethod
    def decode(cls, data: bytes) -> "Verdict":
        """Parse the result of `encode`, or raise `ValueError`."""
        match orjson.loads(data):
            case [str(id_), str(digest), str(load), list(words), *_]:
                return cls(id_, digest, load, list(map(str, words)))
        raise ValueError("malformed verdict")
