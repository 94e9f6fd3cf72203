"""Key rotation for twins, and the signatures that authorise it (spec sealed 8).

The account is the *root* key. It lists *working keys* in the twin's record: delegated keys that may sign for the twin
for a limited time. To replace itself, the root signs a *handover* that names the new account.
"""

from dataclasses import replace
from itertools import pairwise

from rmb_peer.protocol.delimited import delimited
from rmb_peer.protocol.errors import BadRequest
from rmb_peer.protocol.signatures import Signer, verify
from rmb_peer.protocol.twin import FormerRoot, Twin, WorkingKey

KEYS_MAX = 8
ROOTS_MAX = 16
"""Maximum number of previous account keys of a twin.

All stay in its record, because a peer that pinned the first key on first use needs them to verify the current one.
"""

EARLY_S = 600
"""Seconds by which the validity of a new delegated signing key is backdated, to allow for clocks that are behind."""


def with_new_key(twin: Twin, key: Signer, now_s: int, until_s: int, others_until_s: int | None = None) -> Twin:
    """Return the twin's next record version, with `key` added as a delegated signing key valid until `until_s`.

    Expired keys are removed. `others_until_s`, if given, caps the validity of the existing delegated keys.

    Raises:
        BadRequest: the twin would have more than `KEYS_MAX` delegated keys.
    """
    others = [old._replace(until_s=min(old.until_s, others_until_s or old.until_s)) for old in twin.keys]
    others = [old for old in others if old.until_s > now_s]
    if len(others) >= KEYS_MAX:
        raise BadRequest(f"a twin has at most {KEYS_MAX} working keys: revoke one first")
    new = WorkingKey(key.account, now_s - EARLY_S, until_s, key.sign(_consent_text(twin, key.account)))
    return replace(_next(twin, now_s), keys=(*others, new))


def without_keys(twin: Twin, revoked: set[bytes], now_s: int) -> Twin:
    """Return the twin's next record version, without the delegated signing keys in `revoked`."""
    return replace(_next(twin, now_s), keys=tuple(key for key in twin.keys if key.key not in revoked))


def with_new_root(twin: Twin, old: Signer, account: bytes, public_key: bytes, now_s: int) -> Twin:
    """Return the twin's next record version, with `account` as its new account key.

    `old` is the signer for the current account; it signs its consent to the change. The caller must then sign the
    record with the new account. `public_key` replaces the encryption key, if the twin has one. Delegated signing keys
    are kept.

    Raises:
        BadRequest: the account has already been replaced `ROOTS_MAX` times.
    """
    if len(twin.roots) >= ROOTS_MAX:
        raise BadRequest(f"the root of a twin can change {ROOTS_MAX} times: make a new twin")
    roots = (*twin.roots, FormerRoot(old.account, old.sign(_handover_text(twin.id, old.account, account))))
    return replace(_next(twin, now_s), account=account, public_key=twin.public_key and public_key, roots=roots)


def keys_text(twin: Twin) -> bytes:
    """Return the bytes that a twin's account signs to authorise its delegated signing keys and previous accounts."""
    keys = [field for key in twin.keys for field in key]
    roots = [field for root in twin.roots for field in root]
    return delimited("rmb-keys-1", twin.id, twin.account, twin.version, len(twin.keys), *keys, len(twin.roots), *roots)


def verify_keys(twin: Twin, signature: bytes) -> None:
    """Verify the signatures that authorise a twin's delegated signing keys and its changes of account.

    These are the account's `signature` over `keys_text`, each delegated key's proof of possession, and each previous
    account's signature on its successor.

    Raises:
        InvalidSignature: one of the signatures is invalid.
    """
    verify(signature, keys_text(twin), twin.account)
    for key in twin.keys:
        verify(key.consent, _consent_text(twin, key.key), key.key)
    for root, following in pairwise((*twin.roots, FormerRoot(twin.account, b""))):
        verify(root.handover, _handover_text(twin.id, root.account, following.account), root.account)


def why_not_valid(twin: Twin, key: bytes, now_s: int) -> str | None:
    """Return a message that explains why `key` cannot sign for the twin and what to do; `None` if it can."""
    if key in twin.signers(now_s):
        return None
    if twin.descends_from(key):
        return f"this key was the root of twin {twin.id}, and has been replaced: use the new one"
    what = (
        "is expired or not yet valid"
        if any(listed.key == key for listed in twin.keys)
        else "was revoked or has expired"
    )
    return f"this working key of twin {twin.id} {what}: make another with `rmb-peer keys rotate`"


def _next(twin: Twin, now_s: int) -> Twin:
    """Return a copy of the twin's record with a higher version and no prekey.

    The version is at least the Unix time, so it exceeds every version that peers have seen, even if the registry was
    restored from a backup.
    """
    return replace(twin, version=max(twin.version + 1, now_s), prekey=b"")


def _consent_text(twin: Twin, key: bytes) -> bytes:
    return delimited("rmb-working-key-1", twin.id, twin.roots[0].account if twin.roots else twin.account, key)


def _handover_text(twin_id: int, old: bytes, new: bytes) -> bytes:
    return delimited("rmb-root-1", twin_id, old, new)
