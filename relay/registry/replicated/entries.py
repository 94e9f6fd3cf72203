"""Changes of the registry as entries of the log, and how each ended. Pure.

An entry carries everything that decides its outcome, also the clock and the limit of the relay that took it.
"""

from typing import Any, NamedTuple

import orjson

from rmb_peer.protocol.address import TWIN_ID_MAX
from rmb_peer.protocol.errors import BadRequest, RmbError
from rmb_peer.protocol.signatures import ACCOUNT_BYTES
from rmb_peer.protocol.twin_record import SignedTwin
from rmb_peer.registry.base import RegistryRefused

FORMAT = "registry/1"
"""Members with another one are refused. It changes with anything that decides an outcome: the scripts of the hosted
registry, the fields of a record, and which signatures are valid."""


class Claim(NamedTuple):
    """An account asks for an id; see `RegistryStore.claim`."""

    account: bytes
    may_be_new: bool
    now_s: float
    twins_max: int


class Update(NamedTuple):
    """A twin's next record; see `RegistryStore.store`."""

    record: SignedTwin
    returning: bool
    now_s: float
    twins_max: int


class Adopt(NamedTuple):
    """An account keeps the id that it had in an earlier registry, unless ids have been given that far.

    Without an account the ids up to this one are only marked as given.
    """

    twin_id: int
    account: bytes | None
    now_s: float


class NewPrekey(NamedTuple):
    """A gateway's next prekey; see `RegistryStore.store_prekey`."""

    twin_id: int
    prekey: bytes
    now_s: float


Entry = Claim | Update | Adopt | NewPrekey


def encode(entry: Entry) -> bytes:
    """An entry as JSON, which `px tail` shows."""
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
    """The entry; `None` for anything else that was put into the log."""
    try:
        match orjson.loads(data):
            case {"claim": str(account), "new": bool(new), "now": float(now_s), "max": int(most)}:
                return Claim(_account(account), new, _time(now_s), int(most))
            case {"update": record, "returning": bool(returning), "now": float(now_s), "max": int(most)}:
                return Update(SignedTwin.from_json(record), returning, _time(now_s), int(most))
            case {"prekey": str(prekey), "twin": int(twin_id), "now": float(now_s)}:
                return NewPrekey(int(twin_id), bytes.fromhex(prekey), _time(now_s))
            case {"adopt": int(twin_id), "account": str() | None as owner, "now": float(now_s)}:
                if 1 <= twin_id <= TWIN_ID_MAX:
                    return Adopt(int(twin_id), None if owner is None else _account(owner), _time(now_s))
    except (ValueError, BadRequest):
        pass
    return None


def write_outcome(outcome: object) -> bytes:
    """What applying an entry returned or raised, for the process that waits for it."""
    if isinstance(outcome, RmbError):
        return orjson.dumps({"error": type(outcome).__name__, "args": outcome.args, "fields": vars(outcome)})
    return orjson.dumps({"value": outcome})


def read_outcome(stored: bytes) -> Any:
    """What was returned, as JSON values.

    Raises:
        RmbError: what was raised.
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


def _time(now_s: float) -> float:
    """Within what every store reads as a score."""
    return round(min(max(now_s, 0.0), 2.0**40), 3)
