"""Classification of the NATS errors and statuses that have no code of their own. No I/O."""

from enum import Enum, auto


class NatsCause(Enum):
    """The cause of a NATS error, as far as a decision depends on it."""

    OTHER = auto()
    STREAM_FULL = auto()  # in bytes
    TOO_MANY_MESSAGES = auto()  # in a stream, or on one of its subjects
    STORAGE_FULL = auto()  # of the account or the server
    DENIED = auto()
    PULL_TOO_SMALL = auto()
    PULL_COMPLETE = auto()


_ENDINGS = {
    "maximum bytes exceeded": NatsCause.STREAM_FULL,
    "maximum messages exceeded": NatsCause.TOO_MANY_MESSAGES,
    "maximum messages per subject exceeded": NatsCause.TOO_MANY_MESSAGES,
    "resource limits exceeded for account": NatsCause.STORAGE_FULL,
    "insufficient resources": NatsCause.STORAGE_FULL,
    "exceeds maxbytes": NatsCause.PULL_TOO_SMALL,
    "batch completed": NatsCause.PULL_COMPLETE,
}


def nats_cause(error: Exception | str) -> NatsCause:
    """Classify an error that ends with the server's description, which nats.py puts in quotes."""
    text = str(error).lower().rstrip("'")
    if "permissions violation" in text:
        return NatsCause.DENIED
    return next((cause for ending, cause in _ENDINGS.items() if text.endswith(ending)), NatsCause.OTHER)
