"""The self-signed certificate of `--tls own`. Clients trust it by the pin of its key, which invitations contain.

Key and certificate are files in the data directory. Redis holds a copy of the key, so that backups cover it and all
processes of a relay agree on one key.
"""

import asyncio
import ipaddress
import logging
from collections.abc import Callable, Collection
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID

from relay.entrance.certificates import OWN_CERTIFICATE, CertificateBad
from relay.store.client import STORE_ERRORS, Store
from relay.store.keys import REPLACED_KEYS, TLS_KEY
from rmb_peer.embedded.folder import EmbeddedServerFailed, close_to_others, make_folder
from rmb_peer.protocol.tls_pins import pin_of_key
from rmb_peer.runtime.files.directory_owner import as_owner
from rmb_peer.runtime.files.output_files import replacing
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.store.errors import reason_of

KEY_FILE = "tls-key.pem"

NEW_KEY_FILE = "tls-key.new.pem"
"""Name of a file in the data directory whose key replaces the relay's TLS key at the next start."""

LIFETIME = timedelta(days=365)
RENEW_BEFORE = timedelta(days=90)
"""Remaining validity at which a certificate is renewed."""

LOOK_EVERY_S = 3600.0
"""Seconds between checks of whether the certificate needs renewal."""

_CLOCK_SKEW = timedelta(days=1)
_PEM = serialization.Encoding.PEM
_LOG = get_logger("relay")


class OwnCertificate:
    """A relay's self-signed certificate and its key. Create it with `open_own_certificate`.

    Attributes:
        file, key_file: the PEM files of the certificate and the key.
    """

    def __init__(
        self, folder: Path, key: ec.EllipticCurvePrivateKey, domains: Collection[str], now_s: Callable[[], float]
    ) -> None:
        """Use `key` for a certificate in `folder` that names the hosts of `domains`; `now_s` returns Unix seconds."""
        self.file = folder / OWN_CERTIFICATE
        self.key_file = folder / KEY_FILE
        self._key = key
        hosts = sorted({urlsplit(f"//{name}").hostname or name for name in domains})
        self._names = x509.SubjectAlternativeName(map(_general_name, hosts))
        self._now_s = now_s

    def renew(self) -> None:
        """Write a new certificate, unless the existing one has the right key and names and is far from its expiry.

        Raises:
            OSError: the file cannot be written.
        """
        now = datetime.fromtimestamp(self._now_s(), UTC)
        if self._is_current(now):
            return
        name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, "rmb-relay")])
        builder = x509.CertificateBuilder(
            name, name, self._key.public_key(), x509.random_serial_number(), now - _CLOCK_SKEW, now + LIFETIME
        )
        builder = builder.add_extension(self._names, critical=False)
        builder = builder.add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        builder = builder.add_extension(x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH]), critical=False)
        _write(self.file, builder.sign(self._key, hashes.SHA256()).public_bytes(_PEM))

    async def run(self) -> None:
        """Renew the certificate file whenever that is due. Runs until cancelled."""
        while True:
            await asyncio.sleep(LOOK_EVERY_S)
            try:
                await asyncio.to_thread(self.renew)
            except OSError as error:
                event(_LOG, logging.ERROR, "cannot renew the certificate", file=str(self.file), reason=error.strerror)

    def _is_current(self, now: datetime) -> bool:
        try:
            found = x509.load_pem_x509_certificate(self.file.read_bytes())
            return (
                found.public_key() == self._key.public_key()
                and found.extensions.get_extension_for_class(x509.SubjectAlternativeName).value == self._names
                and found.not_valid_before_utc <= now < found.not_valid_after_utc - RENEW_BEFORE
            )
        except (FileNotFoundError, ValueError, UnsupportedAlgorithm, x509.ExtensionNotFound):
            return False


async def open_own_certificate(
    folder: Path, store: Store, domains: Collection[str], now_s: Callable[[], float]
) -> OwnCertificate:
    """Make sure that `folder` holds the relay's TLS key and a current certificate for `domains`.

    Raises:
        CertificateBad: a file or Redis cannot be used, or they hold different keys.
    """
    try:
        make_folder(folder)
        await _replace_key(folder, store)
        own = OwnCertificate(folder, await _agreed_key(folder / KEY_FILE, store), domains, now_s)
        own.renew()
    except EmbeddedServerFailed as error:
        raise CertificateBad(str(error)) from None
    except STORE_ERRORS as error:
        if isinstance(error, OSError) and error.filename:
            raise CertificateBad(f"cannot use {error.filename}: {error.strerror}") from None
        raise CertificateBad(f"cannot store the key: {reason_of(error)}") from None
    close_to_others(folder, (KEY_FILE, OWN_CERTIFICATE))
    return own


async def _replace_key(folder: Path, store: Any) -> None:
    """Make the key in `NEW_KEY_FILE`, if there is one, the relay's key. Other hosts take it at their next start."""
    new = folder / NEW_KEY_FILE
    with suppress(FileNotFoundError):  # also if another process of this relay was faster
        key = parse_key(_read(new), str(new))
        with suppress(CertificateBad):  # Redis has no key
            former = parse_key(await store.get(TLS_KEY) or b"", TLS_KEY)
            await store.hset(REPLACED_KEYS, pin_of_key(former.public_key()), 1)
        await store.hdel(REPLACED_KEYS, pin_of_key(key.public_key()))
        await store.set(TLS_KEY, _pem_of(key))
        with as_owner(folder):
            new.replace(folder / KEY_FILE)
        event(_LOG, logging.WARNING, "the TLS key was replaced: every gateway needs the new pin")


async def _agreed_key(file: Path, store: Any) -> ec.EllipticCurvePrivateKey:
    """Return the key that both `file` and Redis hold. Copy it to the one that lacks it; create it if both do."""
    try:
        in_file = parse_key(_read(file), str(file))
    except FileNotFoundError:
        in_file = None
    if in_file is not None and await store.hexists(REPLACED_KEYS, pin_of_key(in_file.public_key())):
        in_file = None
    if not await store.exists(TLS_KEY):  # a full Redis would reject even a write that changes nothing
        await store.set(TLS_KEY, _pem_of(in_file) if in_file else new_key(), nx=True)
    key = parse_key(await store.get(TLS_KEY) or b"", f"{TLS_KEY} in Redis")
    if in_file is None:
        _write(file, _pem_of(key))
    elif in_file.public_key() != key.public_key():
        raise CertificateBad(
            f"{file} is not the key in Redis, which invitations have pinned. Delete the file to keep that key. "
            f"Only if the file's key is the newer one, rename it to {NEW_KEY_FILE}"
        )
    return key


def new_key() -> bytes:
    """Create a TLS key, in PEM form."""
    return _pem_of(ec.generate_private_key(ec.SECP256R1()))


def parse_key(pem: bytes, where: str) -> ec.EllipticCurvePrivateKey:
    """Parse the relay's TLS key, or raise `CertificateBad`, which names `where`."""
    with suppress(ValueError, TypeError, UnsupportedAlgorithm):
        if isinstance(key := serialization.load_pem_private_key(pem, None), ec.EllipticCurvePrivateKey):
            return key
    raise CertificateBad(f"{where} is not an unencrypted EC key in PEM form: delete it to use the relay's other copy")


def _pem_of(key: ec.EllipticCurvePrivateKey) -> bytes:
    return key.private_bytes(_PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())


def _general_name(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(host))
    except ValueError:
        return x509.DNSName(host)


def _read(path: Path) -> bytes:
    with as_owner(path.parent):
        return path.read_bytes()


def _write(path: Path, content: bytes) -> None:
    with as_owner(path.parent), replacing(path) as part:
        part.write_bytes(content)
