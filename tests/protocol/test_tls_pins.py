"""Pins of TLS keys."""

import base64
import hashlib
from datetime import UTC, datetime

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding

from rmb_peer.protocol.tls_pins import is_pin, pin_of_certificate

ED25519_KEY_INFO = bytes.fromhex("302a300506032b6570032100")
"""The bytes before the key in the SubjectPublicKeyInfo of an ed25519 key (RFC 8410, 10.1)."""


@pytest.mark.parametrize("year", [2020, 2030])
def test_the_pin_is_the_hash_of_the_key_alone(year: int) -> None:
    key = Ed25519PrivateKey.from_private_bytes(bytes(32))
    name, day = x509.Name.from_rfc4514_string(f"CN={year}"), datetime(year, 1, 1, tzinfo=UTC)
    certificate = x509.CertificateBuilder(name, name, key.public_key(), year, day, day).sign(key, None)
    digest = hashlib.sha256(ED25519_KEY_INFO + key.public_key().public_bytes_raw()).digest()
    pin = pin_of_certificate(certificate.public_bytes(Encoding.DER))
    assert pin == f"sha256/{base64.b64encode(digest).decode()}" and is_pin(pin)


def test_other_bytes_have_no_pin() -> None:
    with pytest.raises(ValueError, match="parsing"):
        pin_of_certificate(b"not a certificate")


@pytest.mark.parametrize("text", ["", "sha256/", "A" * 43 + "=", f"sha256/{'A' * 43}=\n", f"sha256/{'B' * 43}="])
def test_malformed_pins(text: str) -> None:
    assert not is_pin(text)
