"""Writes tests/vectors/sealed.json from the words of docs/protocol/sealed.md: without rmb_peer, protobuf or an HPKE
library. Run `python -m tests.support.sealed_vectors > tests/vectors/sealed.json`."""

import hashlib
import hmac
import json

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey, X25519PublicKey
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

NOW = 1_800_000_000


def sha(data):
    return hashlib.sha256(data).digest()


def fields(*values):
    out = b""
    for value in values:
        raw = value if type(value) is bytes else f"{value}".encode()
        out += bytes.fromhex(f"{len(raw):08x}") + raw
    return out


def varint(n):
    return bytes([n]) if n < 128 else bytes([n % 128 + 128]) + varint(n // 128)


def proto(by_number):
    return b"".join(
        varint(n * 8) + varint(value) if type(value) is int else varint(n * 8 + 2) + varint(len(value)) + value
        for n, value in sorted(by_number.items())
    )


def account(name):
    return Ed25519PrivateKey.from_private_bytes(sha(name)).public_key().public_bytes_raw()


def sign(name, text):
    return b"e" + Ed25519PrivateKey.from_private_bytes(sha(name)).sign(text)


def x25519(name):
    return X25519PrivateKey.from_private_bytes(sha(name)).public_key().public_bytes_raw()


def hpke(public, info, plain):
    """RFC 9180, base mode, one message."""
    kem, suite = b"KEM\0\x20", b"HPKE\0\x20\0\1\0\2"

    def extract(of, salt, label, key):
        return hmac.digest(salt, b"HPKE-v1" + of + label + key, "sha256")

    def expand(of, key, label, context, size):
        return hmac.digest(key, bytes([0, size]) + b"HPKE-v1" + of + label + context + b"\1", "sha256")[:size]

    point = X25519PrivateKey.from_private_bytes(sha(b"ephemeral")).exchange(X25519PublicKey.from_public_bytes(public))
    shared = expand(kem, extract(kem, b"", b"eae_prk", point), b"shared_secret", x25519(b"ephemeral") + public, 32)
    context = b"\0" + extract(suite, b"", b"psk_id_hash", b"") + extract(suite, b"", b"info_hash", info)
    secret = extract(suite, shared, b"secret", b"")
    key, nonce = expand(suite, secret, b"key", context, 32), expand(suite, secret, b"base_nonce", context, 12)
    return x25519(b"ephemeral") + AESGCM(key).encrypt(nonce, plain, None)


def vectors():
    """Session "web" of twin 7 (alice) writes to twin 42. Each secret is the SHA-256 of its name."""
    alice, ours, theirs, key = account(b"alice"), x25519(b"alice's prekey"), x25519(b"bob's prekey"), sha(b"epoch")
    prekey = {1: 1, 2: ours, 3: NOW, 4: NOW + 129_600, 5: 1, 6: alice}
    prekey_text = fields("rmb-prekey-1", "7:web", alice, 1, sha(ours)[:8], ours, NOW, NOW + 129_600, 1)
    epoch_id = sha(fields("rmb-epoch-id-1", key))[:16]
    context = fields("rmb-epoch-1", "7:web", alice, 42, sha(theirs)[:8], epoch_id)
    sealed_key = hpke(theirs, context, key)
    signature = sign(b"alice", context + fields(sealed_key, NOW, prekey_text))
    epoch = proto({1: epoch_id, 2: sha(theirs)[:8], 3: sealed_key, 4: NOW, 5: proto(prekey), 6: signature})

    def message(outer, box, nonce):
        outer |= {1: b"u-1", 3: NOW + 5, 4: 60, 5: proto({1: 7, 2: b"web"}), 6: proto({1: 42}), 20: epoch}
        outer[9] = b"2" + nonce + bytes(52)
        return proto(outer | {21: AESGCM(key).encrypt(nonce, proto(box), proto(outer))})

    seen = ("u-1", "7:web", 42, NOW + 5, 60, "vm.start", "text/plain", "a,fail-fast", sha(b"hello"))
    proof = sign(b"alice", fields("rmb-proof-1", *seen))
    asked = {1: b"vm.start", 3: b"text/plain", 4: b"a,fail-fast", 5: b"o" * 16, 6: b"trace", 7: b"hello", 10: proof}
    body = AESGCM(sha(b"body")).encrypt(bytes(12), b"hello", None)
    worker, heir = account(b"worker"), account(b"heir")
    consent = sign(b"worker", fields("rmb-working-key-1", 7, alice, worker))
    handover = sign(b"alice", fields("rmb-root-1", 7, alice, heir))
    listed = fields("rmb-keys-1", 7, heir, NOW + 1, 1, worker, NOW - 600, NOW + 100, consent, 1, alice, handover)
    made = {
        "prekey": proto(prekey | {7: sign(b"alice", prekey_text)}),
        "epoch": epoch,
        "proof": proof,
        "request": message({2: b"fail-fast", 7: b""}, asked, b"1" * 12),
        "error": message({12: b""}, {1: b"no such vm", 2: 404}, b"2" * 12),
        "body": message({8: b""}, {8: sha(b"body")}, b"3" * 12) + proto({14: body}),
        "shared body": message({8: b""}, {8: sha(b"body"), 9: sha(body)}, b"4" * 12) + proto({14: body}),
        "consent": consent,
        "handover": handover,
        "keys_signature": sign(b"heir", listed),
    }
    return {name: value.hex() for name, value in made.items()}


if __name__ == "__main__":
    print(json.dumps(vectors(), indent=1))
