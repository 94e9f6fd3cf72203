"""Encodes registry changes as px log entries, and encodes the results of applying them. Performs no I/O.

Applying an entry is deterministic, because the entry carries all inputs. These include the current time and the maximum
number of twins, both taken from the relay that accepted the change.
"""

from typing import Any, NamedTuple

import orjson

from rmb_peer.protocol.address import TWIN_ID_MAX
from rmb_peer.protocol.errors import BadRequest, RmbError
from rmb_peer.protocol.signatures import ACCOUNT_BYTES
from rmb_peer.protocol.twin_record import SignedTwin
from rmb_peer.registry.errors import RegistryRefused

FORMAT = "registry/1"
"""Version of the rules for applying registry log entries; px members with another version are rejected.

It must change with anything that affects the result of applying an entry: the registry's Redis scripts, the fields of a
twin record, and which signatures are valid.
"""

NETWORK_FORMAT = "registry/2"
"""The version for a registry of a named network; see `relay.network.replicated`. A log in `FORMAT` is valid in it.

It must also change with the effect of a directory entry, such as one of a new type.
"""


class Claim(NamedTuple):
    """Replicated log entry that requests a twin id for an account (public key); see `RegistryStore.claim`."""

    account: bytes
    may_be_new: bool
    now_s: float
    twins_max: int


class Update(NamedTuple):
    """Replicated log entry that stores a new version of a twin's registry record; see `RegistryStore.store`."""

    record: SignedTwin
    returning: bool
    now_s: float
    twins_max: int


class Adopt(NamedTuple):
    """Log entry that lets an account keep the twin id that it had before the registry was replicated.

    The entry has no effect if the registry has already allocated `twin_id` or a higher id. If `account` is `None`, the
    entry only marks the ids up to `twin_id` as allocated.
    """

    twin_id: int
    account: bytes | None
    now_s: float


class NewPrekey(NamedTuple):
    """Entry of the registry's replicated log that stores a twin's new prekey, a public encryption key that is replaced
    daily; see `RegistryStore.store_prekey`.
    """

    twin_id: int
    prekey: bytes
    now_s: float


Entry = Claim | Update | Adopt | NewPrekey


def encode(entry: Entry) -> bytes:
    """Serialise a registry change for the replicated log.

    The format is JSON, so that the command `px tail` can show it.
    """
    match entry:
        case Claim(account, may_be_new, now_s, most):
            return orjson.dumps({"claim": account.hex(), "new": may_be_new, "now": float(now_s), "max": most})
        case Update(record, returning, now_s, most):
            return orjson.dumps({"update": record.to_json(), "returning": returning, "now": float(now_s), "max": most})
        case NewPrekey(twin_id, prekey, now_s):
            return orjson.dumps({"prekey": prekey.hex(), "twin": twin_id, "now": float(now_s)})
        case Adopt(twin_id, owner, now_s):
            return orjson.dumps({"adopt": twin_id, "account": owner.hex() if owner else None, "now": float(now_s)})


def decode(data: bytes) -> Entry | None:
    """Parse the JSON of a registry change in the replicated log, or return `None` if the data is not a valid change."""
    try:
        match orjson.loads(data):
            case {"claim": str(account), "new": bool(new), "now": float(now_s), "max": int(most)}:
                return Claim(_account(account), new, clamped_time(now_s), int(most))
            case {"update": record, "returning": bool(returning), "now": float(now_s), "max": int(most)}:
                return Update(SignedTwin.from_json(record), returning, clamped_time(now_s), int(most))
            case {"prekey": str(prekey), "twin": int(twin_id), "now": float(now_s)}:
                return NewPrekey(int(twin_id), bytes.fromhex(prekey), clamped_time(now_s))
            case {"adopt": int(twin_id), "account": str() | None as owner, "now": float(now_s)}:
                if 1 <= twin_id <= TWIN_ID_MAX:
                    return Adopt(int(twin_id), None if owner is None else _account(owner), clamped_time(now_s))
    except (ValueError, BadRequest):
        pass
    return None


def write_outcome(outcome: object) -> bytes:
    """Serialise the result of applying a registry log entry as JSON.

    The result is a value or an error. The process that submitted the entry reads it.
    """
    if isinstance(outcome, RmbError):
        return orjson.dumps({"error": type(outcome).__name__, "args": outcome.args, "fields": vars(outcome)})
    return orjson.dumps({"value": outcome})


def read_outcome(stored: bytes) -> Any:
    """Parse the stored result of applying a registry log entry (see `write_outcome`), and return its value.

    Raises:
        RmbError: the result is an error.
    """
    outcome = orjson.loads(stored)
    if "value" in outcome:
        return outcome["value"]
    kinds: list[type[RmbError]] = [RmbError]
    for kind in kinds:
        if kind.__name__ == outcome["error"]:
            error = kind.__new__(kind, *outcome["args"])
            vars(error).update(outcome["fields"])
            raise error
        kinds += kind.__subclasses__()
    raise RegistryRefused(*outcome["args"])


def _account(text: str) -> bytes:
    account = bytes.fromhex(text)
    if len(account) != ACCOUNT_BYTES:
        raise ValueError("no account")
    return account


def clamped_time(now_s: float) -> float:
    """Clamp and round a timestamp to a value that every Redis accepts as a sorted-set score."""
    return round(min(max(now_s, 0.0), 2.0**40), 3)
