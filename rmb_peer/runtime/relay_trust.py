"""Which TLS servers are accepted as a relay or its registry: the settings `relay-pin` and `ca-file`.

    with RelayTrust(["203.0.113.7:8443=sha256/…"]).applied():
        ...  # WebSocket and HTTP connections that are made here, or by tasks that start here

The trust belongs to an asyncio task and the tasks that it starts, so clients in one process do not affect each other.
"""

import ssl
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from pathlib import Path
from typing import TYPE_CHECKING, Any

from rmb_peer.protocol.errors import BadRequest
from rmb_peer.protocol.names import relay_of_url
from rmb_peer.protocol.tls_pins import is_pin, pin_of_certificate
from rmb_peer.runtime.directory_owner import reading_settings
from rmb_peer.runtime.proxies import Proxy
from rmb_peer.runtime.relay_values import relay_name

if TYPE_CHECKING:
    from rmb_peer.protocol.directory.facts import Relay

CA_BYTES_MAX = 4 * 1024 * 1024
"""Maximum size of a `ca-file`. The list of all public CAs takes about 250 KiB."""


class PinMismatch(ssl.SSLCertVerificationError):
    """The server at a pinned address did not prove that it has the pinned key. Nothing was sent to it."""

    found = ""
    """The pin of the key that the server has."""

    def __str__(self) -> str:
        return str(self.args[0])


def mismatch_behind(error: BaseException | None) -> PinMismatch | None:
    """Return the `PinMismatch` that caused `error`, if there is one."""
    while error is not None and not isinstance(error, PinMismatch):
        error = error.__cause__ or error.__context__
    return error


class RelayTrust:
    """Pinned keys and additional CAs. A pinned address is accepted by its key alone, any other through a CA."""

    def __init__(self, pins: Iterable[str] = (), ca_file: str | Path | None = None) -> None:
        """Parse the pins and read the CA file.

        Args:
            pins: entries `HOST[:PORT]=sha256/BASE64`; the default port is 443. An address may have several.
            ca_file: a PEM file with CAs to trust besides the system's.

        Raises:
            BadRequest: a pin is invalid, or the file cannot be used.
        """
        self._configured: dict[str, set[str]] = {}
        for entry in pins:
            address, pin = _read_pin(entry)
            self._configured.setdefault(address, set()).add(pin)
        self._pins = self._learned = self._configured
        self._kept: list[str] = []
        self._accepts_any = False
        self._authorities = None if ca_file is None else _read_authorities(Path(ca_file))

    def learn(self, relays: "Iterable[Relay]") -> None:
        """Use the pins of a network's relays for new connections, in place of those of the previous call.

        A relay's pin replaces the configured ones, also under its aliases. A relay without a pin changes nothing.
        """
        of_aliases: dict[str, set[str]] = {}
        of_names: dict[str, set[str] | None] = {}
        for relay in relays:
            if relay.tls_pin is not None:
                of_aliases |= {alias.removesuffix(":443"): {relay.tls_pin} for alias in relay.aliases}
            name = relay.name.removesuffix(":443")
            of_names[name] = self._configured.get(name) if relay.tls_pin is None else {relay.tls_pin}
        self._learned = {name: pins for name, pins in (self._configured | of_aliases | of_names).items() if pins}
        self._combine()

    def configured(self) -> list[str]:
        """Return the configured pins, as `HOST[:PORT]=PIN`."""
        return [f"{name}={pin}" for name, pins in self._configured.items() for pin in pins]

    def keep(self, pins: Iterable[str]) -> None:
        """Ignore `learn` for the servers of these configured pins, in place of those of the previous call."""
        self._kept = [_read_pin(pin)[0] for pin in pins]
        self._combine()

    def overridden(self, pin: str) -> frozenset[str]:
        """Return the pins that `learn` has put in the place of a configured one; none if it has confirmed that."""
        name, key = _read_pin(pin)
        learned = frozenset(self._learned.get(name, ()))
        return frozenset() if key in learned else learned

    def _combine(self) -> None:
        self._pins = self._learned | {name: self._configured[name] for name in self._kept}

    def unverified(self) -> "RelayTrust":
        """Return a trust that accepts any server, but verifies a proxy. Send no credentials with it."""
        trust = RelayTrust()
        trust._authorities, trust._accepts_any = self._authorities, True
        return trust

    def apply(self) -> None:
        """Use this trust for the rest of the current task, and in the tasks that it starts from now on."""
        _CURRENT.set(self)

    @contextmanager
    def applied(self) -> Iterator[None]:
        """Use this trust in a `with` block, and in the tasks that start in it."""
        token = _CURRENT.set(self)
        try:
            yield
        finally:
            _CURRENT.reset(token)

    def is_pinned(self, host: str, port: int) -> bool:
        """Return whether a key is pinned for this address."""
        return _address(host, port) in self._pins

    def pins_of(self, name: str) -> list[str]:
        """Return the keys that are pinned for the server `HOST[:PORT]`, sorted."""
        return sorted(self._pins.get(name.removesuffix(":443"), ()))

    def tls_for(self, host: str, port: int, *, secure: bool, proxy: Proxy | None = None) -> ssl.SSLContext | None:
        """Return the TLS context for a server; `None` if the system's defaults apply, or if `secure` is false.

        Pass `proxy` if the caller uses the same context for TLS with that proxy, as aiohttp does.

        Raises:
            PinMismatch: the address is pinned, but the connection would not use TLS.
        """
        address = _address(host, port)
        if address not in self._pins and not (self._accepts_any and secure):
            return self._authorities if secure else None
        if not secure:
            raise PinMismatch(f"relay-pin has a key for {address}, but the URL has no TLS: use wss:// or https://")
        context = pinned_context(address, self._pins.get(address))
        if proxy is not None and proxy.scheme == "https" and proxy.host != host:
            context.proxy = proxy.host, self._authorities or ssl.create_default_context()
        return context


_CURRENT: ContextVar[RelayTrust] = ContextVar("relay_trust")


def current_trust() -> RelayTrust:
    """Return the trust that the current task uses; by default, the system's CAs and no pins."""
    return _CURRENT.get(None) or RelayTrust()


class _PinnedContext(ssl.SSLContext):
    """A TLS context for one pinned address. `proxy` is the host and the context of an HTTPS proxy on the way."""

    address: str
    pins: set[str] | None
    proxy: tuple[str, ssl.SSLContext] | None = None

    def wrap_bio(self, *args: Any, **options: Any) -> ssl.SSLObject:
        if self.proxy is not None and options.get("server_hostname") == self.proxy[0]:
            return self.proxy[1].wrap_bio(*args, **options)
        return super().wrap_bio(*args, **options)


def pinned_context(address: str, pins: set[str] | None) -> _PinnedContext:
    """Return a TLS context that accepts the server at `address` by its key alone; with `None`, by any key."""
    context = _PinnedContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE  # OpenSSL still checks that the server has the certificate's private key
    context.sslobject_class = _PinnedConnection
    context.sslsocket_class = _PinnedSocket
    context.address, context.pins = address, pins
    return context


class _PinnedConnection(ssl.SSLObject):
    """A TLS connection whose handshake fails unless the server has a pinned key, so no data can be sent before."""

    def do_handshake(self) -> None:
        super().do_handshake()
        _check_pin(self)


class _PinnedSocket(ssl.SSLSocket):
    """A blocking TLS socket whose handshake fails unless the server has a pinned key."""

    def do_handshake(self, block: bool = False) -> None:
        super().do_handshake(block)
        _check_pin(self)


def _check_pin(connection: ssl.SSLObject | ssl.SSLSocket) -> None:
    context = connection.context
    assert isinstance(context, _PinnedContext)
    try:
        found = pin_of_certificate(connection.getpeercert(binary_form=True) or b"")
    except ValueError:
        found = "an unreadable certificate"
    if context.pins is not None and found not in context.pins:
        error = PinMismatch(
            f"the TLS key of {context.address} is not the pinned one: ask the relay's operator whether it was "
            f"replaced, and only then change relay-pin (the server has {found})"
        )
        error.found = found
        raise error


def _address(host: str, port: int) -> str:
    """Return the canonical name of a TLS server, without port 443; empty if `host` is invalid."""
    host = host.rstrip(".")
    try:
        return relay_of_url(f"wss://[{host}]:{port}" if ":" in host else f"wss://{host}:{port}")
    except BadRequest:
        return ""


def _read_pin(entry: str) -> tuple[str, str]:
    name, _, pin = (part.strip() for part in entry.partition("="))
    try:
        if is_pin(pin):
            return relay_name(name).removesuffix(":443"), pin
    except (BadRequest, ValueError):
        pass
    raise BadRequest(f"relay-pin must be HOST:PORT=sha256/ and 44 characters of base64, not {entry[:120]!r}")


def _read_authorities(path: Path) -> ssl.SSLContext:
    try:
        with reading_settings(), path.open("rb") as file:
            data = file.read(CA_BYTES_MAX + 1)
    except OSError as error:
        raise BadRequest(f"cannot read the ca-file {path}: {error.strerror}") from None
    context = ssl.create_default_context()
    try:
        if len(data) <= CA_BYTES_MAX:
            context.load_verify_locations(cadata=data.decode("ascii", "ignore"))  # without a BOM or foreign comments
            return context
    except (ssl.SSLError, ValueError):
        pass
    raise BadRequest(f"the ca-file {path} must hold PEM certificates (-----BEGIN CERTIFICATE-----), at most 4 MiB")
