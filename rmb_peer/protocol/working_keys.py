"""Changes of a twin's keys, and the signatures that they rest on (spec sealed 8).

The account is the *root*. It lists working keys in the record, and hands over to another root by a signature.
"""

from dataclasses import replace
from itertools import pairwise

from rmb_peer.protocol.delimited import delimited
from rmb_peer.protocol.errors import BadRequest
from rmb_peer.protocol.signatures import Signer, verify
from rmb_peer.protocol.twin import FormerRoot, Twin, WorkingKey

KEYS_MAX = 8
ROOTS_MAX = 16
"""Former ones. All stay in the record, since somebody may have pinned the first."""

EARLY_S = 600
"""A new key counts since so long ago, for clocks that are behind."""


def with_new_key(twin: Twin, key: Signer, now_s: int, until_s: int, others_until_s: int | None = None) -> Twin:
    """The next record: with another working key, and without those whose time is over.

    Raises:
        BadRequest: there would be too many.
    """
    others = [old._replace(until_s=min(old.until_s, others_until_s or old.until_s)) for old in twin.keys]
    others = [old for old in others if old.until_s > now_s]
    if len(others) >= KEYS_MAX:
        raise BadRequest(f"a twin has at most {KEYS_MAX} working keys: revoke one first")
    new = WorkingKey(key.account, now_s - EARLY_S, until_s, key.sign(_consent_text(twin, key.account)))
    return replace(_next(twin, now_s), keys=(*others, new))


def without_keys(twin: Twin, revoked: set[bytes], now_s: int) -> Twin:
    """The next record: these working keys are missing."""
    return replace(_next(twin, now_s), keys=tuple(key for key in twin.keys if key.key not in revoked))


def with_new_root(twin: Twin, old: Signer, account: bytes, public_key: bytes, now_s: int) -> Twin:
    """The next record, which the new root has to sign. Working keys stay.

    Raises:
        BadRequest: the root has changed as often as it can.
    """
    if len(twin.roots) >= ROOTS_MAX:
        raise BadRequest(f"the root of a twin can change {ROOTS_MAX} times: make a new twin")
    roots = (*twin.roots, FormerRoot(old.account, old.sign(_handover_text(twin.id, old.account, account))))
    return replace(_next(twin, now_s), account=account, public_key=twin.public_key and public_key, roots=roots)


def keys_text(twin: Twin) -> bytes:
    """What the root signs of working keys and former roots."""
    keys = [field for key in twin.keys for field in key]
    roots = [field for root in twin.roots for field in root]
    return delimited("rmb-keys-1", twin.id, twin.account, twin.version, len(twin.keys), *keys, len(twin.roots), *roots)


def verify_keys(twin: Twin, signature: bytes) -> None:
    """Check the root's signature over `keys_text`, each key's consent, and the chain of roots.

    Raises:
        InvalidSignature: one of them is wrong.
    """
    verify(signature, keys_text(twin), twin.account)
    for key in twin.keys:
        verify(key.consent, _consent_text(twin, key.key), key.key)
    for root, following in pairwise((*twin.roots, FormerRoot(twin.account, b""))):
        verify(root.handover, _handover_text(twin.id, root.account, following.account), root.account)


def why_not_valid(twin: Twin, key: bytes, now_s: int) -> str | None:
    """For its owner: why a key does not speak for a twin, and what to do; `None` if it does."""
    if key in twin.signers(now_s):
        return None
    if twin.descends_from(key):
        return f"this key was the root of twin {twin.id}, and has been replaced: use the new one"
    what = "is outside its time" if any(listed.key == key for listed in twin.keys) else "was revoked, or has ended"
    return f"this working key of twin {twin.id} {what}: make another with `rmb-peer keys rotate`"


def _next(twin: Twin, now_s: int) -> Twin:
    """The time as version: above all that others have pinned, even if the host was restored from a backup."""
    return replace(twin, version=max(twin.version + 1, now_s), prekey=b"")


def _consent_text(twin: Twin, key: bytes) -> bytes:
    return delimited("rmb-working-key-1", twin.id, twin.roots[0].account if twin.roots else twin.account, key)


def _handover_text(twin_id: int, old: bytes, new: bytes) -> bytes:
    return delimited("rmb-root-1", twin_id, old, new)
