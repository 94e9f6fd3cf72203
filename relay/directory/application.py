"""How a relay asks to be listed in the directory, and what the primary makes of that. No I/O."""

from collections.abc import Callable
from typing import Any, NamedTuple, Self

from relay.directory.addresses import AddressForbidden, check_partner_host
from rmb_peer.protocol.delimited import delimited
from rmb_peer.protocol.directory.facts import Relay
from rmb_peer.protocol.directory.state import Directory
from rmb_peer.protocol.errors import BadRequest
from rmb_peer.protocol.names import normalize_relay, plain_relay_url, relay_of_url
from rmb_peer.protocol.signatures import ACCOUNT_BYTES, SIGNATURE_BYTES, verify
from rmb_peer.protocol.tls_pins import is_pin
from rmb_peer.protocol.twin_record import hex_field
from rmb_peer.registry.errors import RegistryRefused
from rmb_peer.runtime.display.error_text import without_wire_prefix

ALIASES_MAX = 8


class NameTaken(RegistryRefused):
    """Error for a relay that wants the present or a former name of another one."""


class Application(NamedTuple):
    """A relay's signed request to be listed with an address.

    Attributes:
        replaces: the signature of the relay's present entry, in hex, so that the request cannot be replayed later.
            Empty when it joins.
    """

    relay: Relay
    replaces: str
    signature: bytes

    @classmethod
    def make(cls, network_key: bytes, relay: Relay, replaces: str, sign: Callable[[bytes], bytes]) -> Self:
        """Sign a request with the relay's key."""
        return cls(relay, replaces, sign(_text(network_key, relay, replaces)))

    def to_json(self) -> dict[str, Any]:
        """Return the JSON object of the REST API."""
        key, url, pin, aliases, _ = self.relay
        fields = {"key": key.hex(), "url": url, "tls_pin": pin, "aliases": list(aliases)}
        return fields | {"replaces": self.replaces, "signature": self.signature.hex()}

    @classmethod
    def read(cls, network_key: bytes, fields: Any) -> Self:
        """Parse and verify the JSON object of the REST API.

        Raises:
            BadRequest: a field is missing or malformed.
            InvalidSignature: the relay's key has not signed it for this network.
        """
        match fields:
            case {"url": str(url), "tls_pin": str() | None as pin, "aliases": list(names), "replaces": str(replaces)}:
                is_plain = len(names) <= ALIASES_MAX and all(isinstance(name, str) for name in names)
                if is_plain and (pin is None or is_pin(pin)):
                    _check_url(url)
                    relay = Relay(hex_field(fields, "key", ACCOUNT_BYTES), url, pin, tuple(map(normalize_relay, names)))
                    signature = hex_field(fields, "signature", SIGNATURE_BYTES)
                    verify(signature, _text(network_key, relay, replaces), relay.key)
                    return cls(relay, replaces, signature)
        raise BadRequest("expected a relay's `key`, `url`, `tls_pin`, `aliases`, `replaces` and `signature`")


def _check_url(url: str) -> None:
    if url != (plain := plain_relay_url(url)):
        raise BadRequest(f"a relay's `url` must have only a scheme, a host and a port, as in {plain}")
    try:
        check_partner_host(relay_of_url(url), is_private=True)
    except AddressForbidden as error:
        raise BadRequest(f"{without_wire_prefix(str(error))}: use another --domain") from None


def _text(network_key: bytes, relay: Relay, replaces: str) -> bytes:
    return delimited("rmb-relay-1", network_key, relay.key, relay.url, relay.tls_pin or "", replaces, *relay.aliases)


def names_of(relay: Relay) -> tuple[str, ...]:
    """Return all names under which twin records may list a relay."""
    return relay.name, *relay.aliases


def without_default_port(name: str) -> str:
    """Make the names of one server equal. Otherwise `ws://a:443` could replace the TLS pin of `wss://a`."""
    return name.removesuffix(":443").removesuffix(":80")


def listed_as(directory: Directory, running: Relay) -> Relay:
    """Return the fact that lists a relay as it runs now, with its latest former names. Others keep their names.

    Raises:
        NameTaken: another relay has or had its name.
    """
    others = (other for other in directory.relays.values() if other.key != running.key)
    taken = {without_default_port(name): other for other in others for name in names_of(other)}
    if (other := taken.get(without_default_port(running.name))) is not None:
        raise NameTaken(
            f"{running.name} is a name of another relay of this network, {other.name}: use another --domain. If that "
            f"relay is gone for good, first run `rmb-relay relays remove {other.name}` at the primary"
        )
    before = directory.relays.get(running.key)
    names = dict.fromkeys([*running.aliases, *(names_of(before) if before else ())])
    free = (name for name in names if name != running.name and without_default_port(name) not in taken)
    aliases = tuple(free)[:ALIASES_MAX]
    if before is not None and set(aliases) == set(before.aliases):
        aliases = before.aliases
    return running._replace(aliases=aliases, has_key=(before or running).has_key)
