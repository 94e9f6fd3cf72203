"""Construction of the keys under which tfchain stores its values (spec tfchain 2, "Keys"). No I/O.

A key starts with the constant hashes of two names: the pallet (a module of the chain) and the stored item. Building a
key here takes microseconds. The library `substrate-interface` would query the node for head, header and runtime version
each time (spec tfchain 8).
"""

import hashlib

_TFGRID = bytes.fromhex("19a2526838feefd7695a3b5715b415b1")
_SYSTEM = bytes.fromhex("26aa394eea5630e07c48ae0c9558cef7")
_TWINS = _TFGRID + bytes.fromhex("311378229266fc86f673a3f4cf398e69")
_TWIN_ID_BY_ACCOUNT = _TFGRID + bytes.fromhex("aca6514962aa3f0d58aff3524045f9e0")
_TERMS = _TFGRID + bytes.fromhex("e334c6916111ab31334321a2719c4da5")
_ACCOUNT = _SYSTEM + bytes.fromhex("b99d880ec681799c0cf30e8886371da9")

LAST_TWIN_ID_KEY = _TFGRID + bytes.fromhex("f0a47c737494e2f765486518570dbe24")
"""The storage key of `TwinID`, the last allocated twin id."""

EVENTS_KEY = _SYSTEM + bytes.fromhex("80d41e5e16056765bc8461851072c9d7")
"""The storage key of `System.Events`, all events of a block."""

NOW_KEY = bytes.fromhex("f0c365c3cf59d671eb72da0e7a4113c49f1f0515f462cdcf84e0f1d6045dfcbb")
"""The storage key of `Timestamp.Now`, the time of a block in milliseconds."""


def twin_key(twin_id: int) -> bytes:
    """Return the key under which the blockchain's key-value state holds a twin's record, `Twins(id)`."""
    return _blake2_128_concat(_TWINS, twin_id.to_bytes(4, "little"))


def twin_id_key(account: bytes) -> bytes:
    """Return the key under which the blockchain's state holds an account's twin id, `TwinIdByAccountID(account)`."""
    return _blake2_128_concat(_TWIN_ID_BY_ACCOUNT, account)


def terms_key(account: bytes) -> bytes:
    """Return the key of the blockchain state entry that exists once an account has accepted the terms and conditions.

    The entry is `UsersTermsAndConditions(account)`.
    """
    return _blake2_128_concat(_TERMS, account)


def account_key(account: bytes) -> bytes:
    """Return the key under which the blockchain's state holds an account's transaction counter (nonce) and balance.

    The entry is `System.Account(account)`.
    """
    return _blake2_128_concat(_ACCOUNT, account)


def _blake2_128_concat(prefix: bytes, key: bytes) -> bytes:
    return prefix + hashlib.blake2b(key, digest_size=16).digest() + key
