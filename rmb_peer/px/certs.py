"""X.509 certificates of cluster members: creation, loading and peer authentication."""

import datetime
import ipaddress
import re
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import NamedTuple, TypeVar

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, padding, rsa
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID
from cryptography.x509.verification import Criticality, ExtensionPolicy, Policy, PolicyBuilder, Store, VerificationError

from rmb_peer.px.storage.file_sets import write_files
from rmb_peer.runtime.files.directory_owner import reading_settings
from rmb_peer.runtime.files.output_files import check_output

ROOT_DAYS = 3650
MEMBER_DAYS = 365
CLOCKS_DIFFER = datetime.timedelta(hours=1)
_PEM_HEAD_BYTES = 64 << 10
_LABEL = re.compile(r"[A-Za-z0-9]([A-Za-z0-9-]{0,61}[A-Za-z0-9])?")

Key = ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey | ed25519.Ed25519PrivateKey


T = TypeVar("T")


class Pair(NamedTuple):
    """A certificate and its private key."""

    certificate: x509.Certificate
    key: ec.EllipticCurvePrivateKey


_UNUSABLE = (
    *(ValueError, VerificationError, UnsupportedAlgorithm),
    *(x509.ExtensionNotFound, x509.InvalidVersion, x509.DuplicateExtension, x509.UnsupportedGeneralNameType),
)


class NotProven(Exception):
    """Error: another px member failed to prove its identity, because its certificate or its signature is invalid."""


def check_name(name: str) -> None:
    """Check that `name` is a valid member name for a certificate.

    Raises:
        ValueError: the name is invalid or reserved.
    """
    if len(name) > 64 or not all(_LABEL.fullmatch(label) for label in name.split(".")):
        raise ValueError(f"{name!r} cannot be a member's name: use letters, digits, - and . (64 at most)")
    if name.lower() == "root":
        raise ValueError("'root' cannot be a member's name: it is reserved for the root certificate's files")


def make_root(name: str) -> Pair:
    """Create a self-signed root CA certificate and its key."""
    key = ec.generate_private_key(ec.SECP256R1())
    subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])
    builder = _builder(subject, subject, key, ROOT_DAYS)
    builder = builder.add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
    builder = builder.add_extension(_usage(signs_certificates=True), critical=True)
    builder = builder.add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(key.public_key()), False)
    return Pair(builder.sign(key, hashes.SHA256()), key)


def make_member(root: Pair, name: str, host: str = "", key: ec.EllipticCurvePrivateKey | None = None) -> Pair:
    """Issue a TLS server and client certificate for the member `name`, signed by the CA `root`; return it with its key.

    `host` is an additional DNS name or IP address to include. A private key is generated unless `key` is given.
    """
    check_name(name)
    key = key or ec.generate_private_key(ec.SECP256R1())
    subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])
    names: list[x509.GeneralName] = [x509.DNSName(name)]
    try:
        names.append(x509.IPAddress(ipaddress.ip_address(host)))
    except ValueError:
        names += [x509.DNSName(host)] if host and host != name else []
    builder = _builder(subject, root.certificate.subject, key, MEMBER_DAYS)
    builder = builder.add_extension(x509.SubjectAlternativeName(names), critical=False)
    builder = builder.add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
    builder = builder.add_extension(_usage(signs_certificates=False), critical=True)
    usages = [ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]
    builder = builder.add_extension(x509.ExtendedKeyUsage(usages), critical=False)
    issuer = x509.AuthorityKeyIdentifier.from_issuer_public_key(root.key.public_key())
    builder = builder.add_extension(issuer, critical=False)
    return Pair(builder.sign(root.key, hashes.SHA256()), key)


def _builder(
    subject: x509.Name, issuer: x509.Name, key: ec.EllipticCurvePrivateKey, days: int
) -> x509.CertificateBuilder:
    now = datetime.datetime.now(datetime.UTC)
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - CLOCKS_DIFFER)
        .not_valid_after(now + datetime.timedelta(days=days))
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
    )


def _usage(*, signs_certificates: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=not signs_certificates,
        key_cert_sign=signs_certificates,
        crl_sign=signs_certificates,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        encipher_only=False,
        decipher_only=False,
    )


def write_pair(pair: Pair, certificate: Path, key: Path, *, force: bool = False) -> None:
    """Write a certificate and its key as PEM files. Only the owner can read the key.

    Raises:
        ValueError: one of the files exists and `force` is not set.
    """
    write_files(pair_files(pair, certificate, key, force=force), private=[key])


def pair_files(pair: Pair, certificate: Path, key: Path, *, force: bool = False) -> dict[Path, bytes]:
    """Return the files to write for a certificate and its key, as a mapping from path to PEM content.

    Both paths are checked first, but nothing is written.

    Raises:
        ValueError, OSError: a file exists and `force` is not set, or an existing file is not the expected certificate
            or key file.
    """
    for path, kind in ((key, "PRIVATE KEY"), (certificate, "CERTIFICATE")):
        if path.exists() and not force:
            raise ValueError(f"{path} exists; only `px certs root` and `px certs node` overwrite, with --force")
        check_output(path, f"a {kind.lower()}", partial(_has_pem, kind))
    secret = pair.key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    return {key: secret, certificate: pair.certificate.public_bytes(serialization.Encoding.PEM)}


def _has_pem(kind: str, path: Path) -> bool:
    with path.open("rb") as file:
        return f"{kind}-----".encode() in file.read(_PEM_HEAD_BYTES)


def read_pair(certificate: Path, key: Path) -> Pair:
    """Load a certificate and its matching private key from PEM files.

    Raises:
        ValueError: a file is unreadable or invalid, or the key does not match.
    """
    loaded = _read(key, lambda data: serialization.load_pem_private_key(data, None))
    if not isinstance(loaded, ec.EllipticCurvePrivateKey):
        raise ValueError(f"{key} is not an EC key as created by `px certs`")  # noqa: TRY004  # the file is wrong, not an argument's type
    for one in read_certificates(certificate):  # a file of roots may hold several
        if one.public_key() == loaded.public_key():
            return Pair(one, loaded)
    raise ValueError(f"{key} is not the key of {certificate}")


def read_certificates(path: Path) -> list[x509.Certificate]:
    """Load all certificates from a PEM file.

    Raises:
        ValueError: the file is unreadable or invalid.
    """
    return _read(path, x509.load_pem_x509_certificates)


def days_left(certificate: x509.Certificate) -> int:
    """Return the number of days until the certificate expires; negative if it has expired."""
    return (certificate.not_valid_after_utc - datetime.datetime.now(datetime.UTC)).days


def invalid_now(certificate: x509.Certificate, now: datetime.datetime | None = None) -> str:
    """Return why the certificate is expired or not yet valid by the local clock, or an empty string if it is valid."""
    now = now or datetime.datetime.now(datetime.UTC)
    clock = f"the clock of the checking machine says {now:%Y-%m-%d %H:%M} UTC"
    if now < certificate.not_valid_before_utc:
        return f"is not valid before {certificate.not_valid_before_utc:%Y-%m-%d %H:%M}, and {clock}"
    if now > certificate.not_valid_after_utc:
        return f"expired on {certificate.not_valid_after_utc:%Y-%m-%d %H:%M}, and {clock}"
    return ""


def is_issuer(issuer: x509.Certificate, certificate: x509.Certificate) -> bool:
    """Return whether `issuer` directly signed `certificate`."""
    with suppress(*_UNUSABLE, TypeError, InvalidSignature):
        certificate.verify_directly_issued_by(issuer)
        return True
    return False


def names_of(certificate: x509.Certificate) -> list[str]:
    """Return the certificate's subject alternative names: DNS names and IP addresses."""
    lists = (one.value for one in certificate.extensions if isinstance(one.value, x509.SubjectAlternativeName))
    return [str(name.value) for names in lists for name in names]


class Credentials:
    """A member's certificate chain and private key, and the root certificates with which it verifies peers."""

    def __init__(self, certificate: Path, key: Path, roots: Path, own_roots: Mapping[str, Path] = {}) -> None:
        """Load the certificate chain, the private key and the trusted roots from PEM files.

        `own_roots` maps a member's name to a file of roots. That member is verified only against those, so that other
        CAs cannot impersonate it.

        Raises:
            ValueError, OSError: a file is unreadable or invalid.
        """
        self.chain = read_certificates(certificate)
        loaded = _read(key, lambda data: serialization.load_pem_private_key(data, None))
        if not isinstance(loaded, Key):
            raise ValueError(  # noqa: TRY004  # the file is wrong, not an argument's type
                f"{key}: unsupported key type; use ECDSA P-256"
            )
        self._key: Key = loaded
        self._roots = read_certificates(roots)
        self._own_roots = {name: read_certificates(path) for name, path in own_roots.items()}
        if self.chain[0].public_key() != self._key.public_key():
            raise ValueError(f"{key} is not the key of {certificate}")

    def same_as(self, other: "Credentials") -> bool:
        """Return whether both credentials have the same certificate chain and the same trusted roots."""
        return (self.chain, self._roots, self._own_roots) == (other.chain, other._roots, other._own_roots)

    def roots_for(self, name: str) -> list[x509.Certificate]:
        """Return the root certificates that are trusted for the member `name`."""
        return self._own_roots.get(name, self._roots)

    def has_trusted_issuer(self) -> bool:
        """Return whether a certificate in this member's chain is one of its trusted roots, or is signed by one."""
        return any(root == one or is_issuer(root, one) for root in self._roots for one in self.chain)

    def sign(self, data: bytes) -> bytes:
        """Sign `data` with this member's private key."""
        match self._key:
            case ec.EllipticCurvePrivateKey():
                return self._key.sign(data, ec.ECDSA(hashes.SHA256()))
            case rsa.RSAPrivateKey():
                return self._key.sign(data, padding.PKCS1v15(), hashes.SHA256())
            case _:
                return self._key.sign(data)

    def verify(self, name: str, chain: list[bytes], signature: bytes, data: bytes) -> None:
        """Verify that `chain` is a trusted certificate chain for the member `name`, and that its key signed `data`.

        Raises:
            NotProven: the certificate or the signature is invalid.
        """
        try:
            leaf, *others = [x509.load_der_x509_certificate(certificate) for certificate in chain]
            if reason := invalid_now(leaf):
                raise NotProven(f"its certificate is not accepted: it {reason}")
            _policy().store(Store(self.roots_for(name))).build_client_verifier().verify(leaf, others)
            names = leaf.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
            if name not in names.get_values_for_type(x509.DNSName):
                raise NotProven(f"its certificate does not have the name {name!r}")
            match leaf.public_key():
                case ec.EllipticCurvePublicKey() as key:
                    key.verify(signature, data, ec.ECDSA(hashes.SHA256()))
                case rsa.RSAPublicKey() as key:
                    key.verify(signature, data, padding.PKCS1v15(), hashes.SHA256())
                case ed25519.Ed25519PublicKey() as key:
                    key.verify(signature, data)
                case _:
                    raise NotProven("its certificate has an unsupported key type")
        except _UNUSABLE as error:
            raise NotProven(f"its certificate is not accepted: {error}") from None
        except InvalidSignature:
            raise NotProven("its signature is invalid") from None


def _policy() -> PolicyBuilder:
    """Return the rules of the public web, except that a CA may lack `keyUsage`, as after `openssl req -x509`."""
    issuers = ExtensionPolicy.webpki_defaults_ca().may_be_present(x509.KeyUsage, Criticality.AGNOSTIC, _check_ca_usage)
    return PolicyBuilder().extension_policies(ca_policy=issuers, ee_policy=ExtensionPolicy.webpki_defaults_ee())


def _check_ca_usage(_: Policy, issuer: x509.Certificate, usage: x509.KeyUsage | None) -> None:
    if usage is not None and not usage.key_cert_sign:
        raise ValueError(f"the keyUsage of the CA {issuer.subject.rfc4514_string()!r} lacks keyCertSign")


def _read(path: Path, load: Callable[[bytes], T]) -> T:
    try:
        with reading_settings():
            return load(path.read_bytes())
    except OSError as error:
        raise ValueError(f"{path}: {error.strerror}") from None
    except (ValueError, TypeError):
        raise ValueError(f"{path} does not contain the expected PEM certificate or key") from None
