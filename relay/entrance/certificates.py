"""Loads and reloads the relay's TLS certificate and key from PEM files.

If a changed file is invalid, the old certificate stays in use.
"""

import base64
import ssl
from codecs import BOM_UTF16_BE, BOM_UTF16_LE
from math import inf
from pathlib import Path

from relay.monitoring.certificate_expiry import Expiry
from rmb_peer.protocol.errors import LocalError
from rmb_peer.protocol.tls_pins import pin_of_certificate

CIPHERS = "ECDHE+AESGCM:ECDHE+CHACHA20"
"""TLS 1.2 cipher suites: forward secrecy and AEAD only (RFC 9325, 4.2). All TLS 1.3 suites qualify."""

OWN_CERTIFICATE = "tls-cert.pem"
"""Name of the certificate file that `--tls own` keeps in the data directory."""

EXPIRY_WARNING_S = 14 * 86_400


class CertificateBad(LocalError):
    """Error for an unusable TLS certificate or key; the message explains the fix."""


def pin_of_file(certificate: Path) -> str:
    """Return the pin of the key of the first certificate in a PEM file.

    Raises:
        CertificateBad: the file is unusable.
    """
    try:
        _, _, rest = certificate.read_text("latin-1").partition("-----BEGIN CERTIFICATE-----")
        return pin_of_certificate(base64.b64decode(rest.partition("-----")[0]))
    except OSError as error:
        raise CertificateBad(f"cannot read {certificate}: {error.strerror}") from None
    except ValueError:
        raise CertificateBad(f"{certificate} holds no certificate in PEM form") from None


class Certificates:
    """The relay's reloadable TLS certificate and key.

    Attributes:
        context: the TLS context for new connections; replaced on each reload.
    """

    def __init__(self, certificate: Path, key: Path | None = None) -> None:
        """Load the certificate and key.

        Args:
            certificate: PEM file with the relay's certificate first, then its chain.
            key: PEM file with the private key; `None` if the certificate file contains it.

        Raises:
            CertificateBad: a file is unusable.
        """
        self._certificate = certificate
        self._key = key
        self.reload()

    @property
    def files(self) -> tuple[Path, ...]:
        """The certificate and key files to watch for changes."""
        return (self._certificate,) if self._key is None else (self._certificate, self._key)

    def reload(self) -> None:
        """Reload the certificate and key for new connections.

        Raises:
            CertificateBad: a file is unusable; the old certificate stays in use.
        """
        self.context = self._read()
        self._warns_at_s, self._expires_at_s = self._read_dates()

    def expiry(self, now_s: float) -> Expiry:
        """Return the state of the certificate in use at the Unix time `now_s`."""
        if now_s > self._expires_at_s:
            return Expiry.PAST
        return Expiry.NEAR if now_s > self._warns_at_s else Expiry.FAR

    def _read_dates(self) -> tuple[float, float]:
        from cryptography import x509  # slow to import

        try:
            found = x509.load_pem_x509_certificate(self._certificate.read_bytes())
        except (OSError, ValueError, x509.InvalidVersion):  # OpenSSL accepts more forms, and they must keep working
            return inf, inf
        end_s = found.not_valid_after_utc.timestamp()
        lifetime_s = end_s - found.not_valid_before_utc.timestamp()
        # A short-lived certificate is usually renewed with a third of its lifetime left.
        return end_s - min(EXPIRY_WARNING_S, lifetime_s / 4), end_s

    def _read(self) -> ssl.SSLContext:
        for path in self.files:
            try:
                with path.open("rb") as file:
                    bom = file.read(2)
            except OSError as error:
                raise CertificateBad(f"cannot read {path}: {error.strerror}") from None
            if bom in (BOM_UTF16_LE, BOM_UTF16_BE):  # as written by redirection in older PowerShell
                raise CertificateBad(f"{path} is text in UTF-16: save it as UTF-8")
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.minimum_version = ssl.TLSVersion.TLSv1_2
        context.set_ciphers(CIPHERS)
        context.set_alpn_protocols(["http/1.1"])
        context.options |= ssl.OP_NO_COMPRESSION | ssl.OP_NO_RENEGOTIATION | ssl.OP_CIPHER_SERVER_PREFERENCE
        try:
            context.load_cert_chain(self._certificate, self._key, password=self._no_password)
        except ssl.SSLError as error:
            raise CertificateBad(self._describe_error(error)) from None
        return context

    def _no_password(self) -> str:
        raise CertificateBad(
            f"the key in {self._key or self._certificate} is encrypted: the relay cannot prompt for a password; "
            "store it without one, readable only by the relay"
        )

    def _describe_error(self, error: ssl.SSLError) -> str:
        if error.reason == "KEY_VALUES_MISMATCH":
            key = self._key or self._certificate
            return f"the key in {key} is not that of the first certificate in {self._certificate}"
        where = f"{self._certificate} and {self._key}" if self._key else f"{self._certificate} (without --tls-key)"
        hint = "expected certificate and private key in PEM form, with -----BEGIN ... lines"
        return f"cannot use {where}: {hint} ({error.reason or error})"
