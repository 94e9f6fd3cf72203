"""Which TLS servers are accepted as a relay or its registry: the settings `relay-pin` and `ca-file`.

    with RelayTrust(["203.0.113.7:8443=sha256/…"]).applied():
        ...  # WebSocket and HTTP connections that are made here, or by tasks that start here

The trust belongs to an asyncio task and the tasks that it starts, so clients in one process do not affect each other.
"""

import ssl
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypeVar

from rmb_peer.protocol.errors import BadRequest
from rmb_peer.protocol.names import relay_of_url
from rmb_peer.protocol.tls_pins import is_pin, issuer_of_certificate, pin_of_certificate
from rmb_peer.runtime.configuration.relay_values import relay_name
from rmb_peer.runtime.files.directory_owner import reading_settings
from rmb_peer.runtime.network.authorities import client_context, without_strict_checks
from rmb_peer.runtime.network.failures import why_unreachable
from rmb_peer.runtime.network.proxies import Proxy

if TYPE_CHECKING:
    from rmb_peer.protocol.directory.facts import Relay

T = TypeVar("T")

CA_BYTES_MAX = 4 * 1024 * 1024
"""Maximum size of a `ca-file`. The list of all public CAs takes about 250 KiB."""

BY_CA = "ca"
"""The value of `relay-pin` with which every address that has no configured pin is accepted through a CA."""


class PinMismatch(ssl.SSLCertVerificationError):
    """The server at a pinned address did not prove that it has the pinned key. Nothing was sent to it."""

    found = ""
    """The pin of the key that the server has."""

    issuer: str | None = None
    """Who has issued its certificate, by that certificate's unverified words; `None` if it is self-signed."""

    def __str__(self) -> str:
        return str(self.args[0])


def mismatch_behind(error: BaseException | None) -> PinMismatch | None:
    """Return the `PinMismatch` that caused `error`, if there is one."""
    while error is not None and not isinstance(error, PinMismatch):
        error = error.__cause__ or error.__context__
    return error


def is_untrusted(error: BaseException | None) -> bool:
    """Return whether `error` was caused by the rejection of a server's certificate, so that nothing was sent."""
    while error is not None and not isinstance(error, ssl.SSLCertVerificationError):
        error = error.__cause__ or error.__context__
    return error is not None


class RelayTrust:
    """Pinned keys and additional CAs. A pinned address is accepted by its key alone, any other through a CA.

    Attributes:
        ended: the configured pins that their relays have given up for a CA. Copies of this object share the set.
        recheck: is awaited with the name of a server whose certificate was rejected, and may change its pins.
    """

    def __init__(self, pins: Iterable[str] = (), ca_file: str | Path | None = None) -> None:
        """Parse the pins and read the CA file.

        Args:
            pins: entries `HOST[:PORT]=sha256/BASE64`; the default port is 443. An address may have several.
                One entry may be `BY_CA`.
            ca_file: a PEM file with CAs to trust besides the system's.

        Raises:
            BadRequest: a pin is invalid, or the file cannot be used.
        """
        self._configured: dict[str, set[str]] = {}
        self._is_by_ca = False
        for entry in pins:
            if entry == BY_CA:
                self._is_by_ca = True
            else:
                address, pin = _read_pin(entry)
                self._configured.setdefault(address, set()).add(pin)
        self.ended: set[str] = set()
        self.recheck: Callable[[str], Awaitable[None]] | None = None
        self._listed: dict[str, str | None] = {}
        self._once_listed: set[str] = set()
        """The configured servers that `learn` has seen with a pin. A new signing key empties `_listed` for a moment."""
        self._kept: set[str] = set()
        self._accepts_any = False
        self._authorities = None if ca_file is None else _read_authorities(Path(ca_file))

    def learn(self, relays: "Iterable[Relay]") -> None:
        """Use the pins of a network's relays for new connections, in place of those of the previous call.

        A relay's pin replaces the configured ones, also under its aliases, and they end when it gives its pin up. If
        it was never seen with one, they stay: they may have been set by hand, for a certificate that no CA has signed.
        """
        relays = list(relays)
        listed = {alias.removesuffix(":443"): relay.tls_pin for relay in relays for alias in relay.aliases}
        listed |= {relay.name.removesuffix(":443"): relay.tls_pin for relay in relays}
        for name, pin in listed.items():
            if pin is not None and name in self._configured:
                self._once_listed.add(name)
            elif name in self._once_listed:
                self._once_listed.remove(name)
                self.ended.update(set(self.configured(name)) - self._kept)
        self._listed = {name: pin for name, pin in listed.items() if name in self._configured or not self._is_by_ca}

    def configured(self, name: str | None = None) -> list[str]:
        """Return the configured pins of one server or of all, as `HOST[:PORT]=PIN`."""
        return [f"{one}={pin}" for one, pins in self._configured.items() if name in (None, one) for pin in pins]

    def keep(self, pins: Iterable[str]) -> None:
        """Ignore `learn` for the servers of these configured pins, in place of those of the previous call."""
        self._kept = {"=".join(_read_pin(pin)) for pin in pins}

    def overridden(self, pin: str) -> frozenset[str]:
        """Return the pins that `learn` has put in the place of a configured one; none if it has confirmed that."""
        name, key = _read_pin(pin)
        return frozenset({self._listed.get(name) or key} - {key})

    async def following(self, name: str, connect: Callable[[], Awaitable[T]]) -> T:
        """Await `connect`; once more if it rejects the certificate of `name`, and `recheck` finds that it changed."""
        before = self.pins_of(name)
        try:
            return await connect()
        except Exception as error:
            if self.recheck is None or not is_untrusted(error):
                raise
            rejection = error
        if self.pins_of(name) == before:
            await self.recheck(name)
        if self.pins_of(name) == before:
            raise rejection
        return await connect()

    def failure_text(self, url: str, error: BaseException) -> str:
        """Describe a failed connection to `url`, with advice on the settings from which this trust comes."""
        return str(error) if isinstance(error, PinMismatch) else f"{url} did not answer: {why_unreachable(error)}"

    def without_pins(self) -> "RelayTrust":
        """Return a trust that has only the CAs of this one."""
        trust = RelayTrust()
        trust._authorities = self._authorities
        return trust

    def unverified(self) -> "RelayTrust":
        """Return a trust that accepts any server, but verifies a proxy. Send no credentials with it."""
        trust = self.without_pins()
        trust._accepts_any = True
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
        return bool(self.pins_of(server_name(host, port)))

    def pins_of(self, name: str) -> list[str]:
        """Return the keys that are pinned for the server `HOST[:PORT]`, sorted."""
        configured = self.configured(name := name.removesuffix(":443"))
        if (listed := self._listed.get(name)) and (self._kept - self.ended).isdisjoint(configured):
            return [listed]
        return sorted(pin.partition("=")[2] for pin in configured if pin not in self.ended)

    def tls_for(self, host: str, port: int, *, secure: bool, proxy: Proxy | None = None) -> ssl.SSLContext | None:
        """Return the TLS context for a server; `None` if the system's defaults apply, or if `secure` is false.

        Pass `proxy` if the caller uses the same context for TLS with that proxy, as aiohttp does.

        Raises:
            PinMismatch: the address is pinned, but the connection would not use TLS.
        """
        address = server_name(host, port)
        if not (pins := self.pins_of(address)) and not (self._accepts_any and secure):
            return self._authorities if secure else None
        if not secure:
            raise PinMismatch(f"relay-pin has a key for {address}, but the URL has no TLS: use wss:// or https://")
        context = pinned_context(address, None if self._accepts_any else set(pins))
        is_pinned_by_hand = address in self._listed and self._listed[address] is None
        context.follows_changes = self.recheck is not None and not is_pinned_by_hand
        if proxy is not None and proxy.scheme == "https" and proxy.host != host:
            context.proxy = proxy.host, self._authorities or client_context()
        return context


_CURRENT: ContextVar[RelayTrust] = ContextVar("relay_trust")


def current_trust() -> RelayTrust:
    """Return the trust that the current task uses; by default, the system's CAs and no pins."""
    return _CURRENT.get(None) or RelayTrust()


class _PinnedContext(ssl.SSLContext):
    """A TLS context for one pinned address. `proxy` is the host and the context of an HTTPS proxy on the way."""

    address: str
    pins: set[str] | None
    follows_changes = False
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
    context.address = address
    context.pins = pins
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
    certificate = connection.getpeercert(binary_form=True) or b""
    try:
        found = pin_of_certificate(certificate)
    except ValueError:
        found = "an unreadable certificate"
    if context.pins is None or found in context.pins:
        return
    issuer = issuer_of_certificate(certificate)
    if issuer is None and context.follows_changes:
        advice = "it may be an impostor or an old backup, so tell the network's operator. Do not change relay-pin, "
        advice += "because sites follow a genuine new key by themselves"
    elif issuer is None:
        advice = "its certificate is self-signed. Ask the relay's operator whether the key was replaced, and only then "
        advice += f"change relay-pin (the server has {found})"
    else:
        advice = f"its certificate names the issuer {issuer!r}. If that is the CA of your TLS-inspecting proxy, set "
        advice += f"ca-file, and relay-pin to `{BY_CA}`. Otherwise ask the relay's operator for its CA or pin"
        advice += "" if context.follows_changes else f" (the server has {found})"
    error = PinMismatch(f"the TLS key of {context.address} is not the pinned one: {advice}")
    error.found = found
    error.issuer = issuer
    raise error


def server_name(host: str, port: int) -> str:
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
    raise BadRequest(f"relay-pin must be HOST:PORT=sha256/ and 44 characters of base64, or `ca`, not {entry[:120]!r}")


def _read_authorities(path: Path) -> ssl.SSLContext:
    try:
        with reading_settings(), path.open("rb") as file:
            data = file.read(CA_BYTES_MAX + 1)
    except OSError as error:
        raise BadRequest(f"cannot read the ca-file {path}: {error.strerror}") from None
    context = without_strict_checks(ssl.create_default_context())
    try:
        if len(data) <= CA_BYTES_MAX:
            context.load_verify_locations(cadata=data.decode("ascii", "ignore"))  # without a BOM or foreign comments
            return context
    except (ssl.SSLError, ValueError):
        pass
    raise BadRequest(f"the ca-file {path} must hold PEM certificates (-----BEGIN CERTIFICATE-----), at most 4 MiB")
