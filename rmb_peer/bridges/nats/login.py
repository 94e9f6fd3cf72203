"""NATS connection settings: servers, authentication methods and TLS."""

import hashlib
import ssl
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from rmb_peer.bridges.core.subjects import BadSubject, check_subject
from rmb_peer.runtime.files.directory_owner import reading_settings
from rmb_peer.runtime.files.text_file import read_text_file
from rmb_peer.runtime.network.authorities import client_context

NAME = "rmb-bridge"

CREDENTIALS_BYTES_MAX = 1024 * 1024
"""Maximum size of a credentials file. A JWT with many permissions takes a few kilobytes."""


class BadLogin(ValueError):
    """Invalid NATS connection settings. The message says what to change and contains no secret."""


@dataclass(frozen=True)
class NatsLogin:
    """NATS connection settings: servers, at most one authentication method, and TLS.

    Attributes:
        servers: URLs (`nats://`, `tls://`, `ws://`, `wss://`) or `host:port`; any one of them is used.
        user, password: for password authentication.
        token: for token authentication.
        nkey: the seed for nkey authentication.
        credentials: path of a `.creds` file.
        ca: CA certificates that verify the server; the system's by default.
        certificate, key: files with the client certificate and its key.
        domain: the JetStream domain, if it is not that of the server.
        api_prefix: instead of a domain, the prefix under which the JetStream API is imported from another account.
        inbox_prefix: replaces `_INBOX` in the subjects on which responses arrive.
        handshake_first: begin TLS before the server has sent its greeting.
    """

    servers: tuple[str, ...] = ("nats://localhost:4222",)
    user: str | None = None
    password: str | None = field(default=None, repr=False)
    token: str | None = field(default=None, repr=False)
    nkey: str | None = field(default=None, repr=False)
    credentials: Path | None = None
    ca: Path | None = None
    certificate: Path | None = None
    key: Path | None = None
    domain: str | None = None
    api_prefix: str | None = None
    inbox_prefix: str | None = None
    handshake_first: bool = False

    @property
    def jetstream_prefix(self) -> str:
        """The subject prefix of the JetStream API, without a trailing dot."""
        if self.domain is not None:
            return f"$JS.{self.domain}.API"
        return (self.api_prefix or "$JS.API").removesuffix(".")

    def files_digest(self) -> bytes:
        """Return a value that changes with the contents of the credentials and certificate files."""
        digest = hashlib.blake2s()
        for path in (self.credentials, self.ca, self.certificate, self.key):
            if path is not None:
                with suppress(OSError, ValueError):  # `options` reports it
                    digest.update(read_text_file(path.expanduser(), CREDENTIALS_BYTES_MAX).encode())
        return digest.digest()

    def check(self) -> None:
        """Validate the server URLs, the authentication method and the prefixes.

        Raises:
            BadLogin: a setting is invalid or conflicts with another.
        """
        if not self.servers:
            raise BadLogin("name at least one NATS server")
        for server in self.servers:
            _check_server(server)
        ways = {
            "user and password": self.user is not None or self.password is not None,
            "token": self.token is not None,
            "nkey": self.nkey is not None,
            "credentials file": self.credentials is not None,
        }
        given = [name for name, is_given in ways.items() if is_given]
        if len(given) > 1:
            raise BadLogin(f"give one way to log in to NATS, not {' and '.join(given)}")
        if (self.user is None) != (self.password is None):
            raise BadLogin("a NATS login needs user and password")
        if self.key is not None and self.certificate is None:
            raise BadLogin("a NATS client key needs its certificate")
        self._check_prefixes()

    def _check_prefixes(self) -> None:
        if self.domain is not None and self.api_prefix is not None:
            raise BadLogin("set `domain` or `api-prefix`, not both")
        if self.domain is not None and "." in self.domain:
            raise BadLogin(f"`domain` must be a name without dots, not {self.domain!r}")
        api_prefix = self.api_prefix and self.api_prefix.removesuffix(".")
        for name, value in (("domain", self.domain), ("api-prefix", api_prefix), ("inbox-prefix", self.inbox_prefix)):
            try:
                if value is not None:
                    check_subject(value)
            except BadSubject as error:
                raise BadLogin(f"`{name}` must be usable in a NATS subject: {error}") from None

    def options(self) -> dict[str, Any]:
        """Return the keyword arguments for nats-py's `connect`.

        Raises:
            BadLogin: a credentials or certificate file cannot be read.
        """
        options: dict[str, Any] = {
            "servers": [with_scheme(server) for server in self.servers],
            "name": NAME,
            "tls_handshake_first": self.handshake_first,
        }
        if self.user is not None:
            options |= {"user": self.user, "password": self.password}
        if self.token is not None:
            options["token"] = self.token
        if self.nkey is not None:
            options["nkeys_seed_str"] = self.nkey.strip()
        if self.credentials is not None:
            options["user_credentials"] = _credentials(self.credentials.expanduser())
        if self.inbox_prefix is not None:
            options["inbox_prefix"] = self.inbox_prefix
        context = self._tls()
        if context is not None:
            options["tls"] = context
        return options

    def _tls(self) -> ssl.SSLContext | None:
        if self.ca is None and self.certificate is None:
            return None
        try:
            with reading_settings():
                context = client_context(None if self.ca is None else self.ca.expanduser())
                if self.certificate is not None:
                    key = None if self.key is None else self.key.expanduser()
                    context.load_cert_chain(self.certificate.expanduser(), key)
        except OSError as error:  # ssl.SSLError, too
            raise BadLogin(f"the certificates for NATS cannot be used: {error.strerror or error}") from None
        return context


def _credentials(path: Path) -> Any:
    """Read and validate a `.creds` file, normalized to UTF-8 with LF line endings.

    nats-py rejects other encodings and line endings, or never finishes reading them.
    """
    from nats.aio.client import RawCredentials

    try:
        text = read_text_file(path, CREDENTIALS_BYTES_MAX)
    except FileNotFoundError:
        raise BadLogin(f"there is no credentials file {path}") from None
    except OSError as error:
        raise BadLogin(f"cannot read the credentials file {path}: {error.strerror}") from None
    except ValueError as error:
        raise BadLogin(f"the credentials file {path} {error}") from None
    for block in ("NATS USER JWT", "USER NKEY SEED"):
        if f"BEGIN {block}" not in text:
            raise BadLogin(f"the credentials file {path} has no block `{block}`")
    return RawCredentials(text)


def with_scheme(server: str) -> str:
    """Return a server address as a URL, adding `nats://` to a bare `host:port`."""
    return server if "://" in server else f"nats://{server}"


def public(server: str) -> str:
    """Return a server's URL without embedded credentials, for logs and errors."""
    scheme, _, rest = with_scheme(server).partition("://")
    return f"{scheme}://{rest.rpartition('@')[2]}"


def _check_server(server: str) -> None:
    parts = urlsplit(with_scheme(server))
    try:
        usable = parts.scheme in ("nats", "tls", "ws", "wss") and parts.hostname and (parts.port or 1)
    except ValueError:
        usable = False
    if not usable:
        raise BadLogin(f"{public(server)!r} is not a NATS server address: write nats://host:port or tls://host:port")
