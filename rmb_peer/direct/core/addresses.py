"""Direct-link addresses, and the filter that decides which of a peer's advertised addresses may be dialled."""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from ipaddress import IPv4Address, IPv6Address, ip_address

from google.protobuf.message import DecodeError

from rmb_peer.direct.core.frames import BadFrame
from rmb_peer.direct.core.peers import KEY_BYTES
from rmb_peer.protocol.bounded_parser import BoundedParser
from rmb_peer.protocol.pb.direct_pb2 import DirectAddress

ADDRESSES_MAX = 16
RELAY_CHARACTERS_MAX = 512

_ADDRESSES = BoundedParser(DirectAddress, fields_max=1024)


@dataclass(frozen=True, slots=True)
class Address:
    """A peer's public key and network addresses. The fields are those of the protobuf message `DirectAddress`."""

    key: bytes
    addresses: tuple[str, ...] = ()
    relay: str = ""
    call_back: bool = False
    metered: bool = False

    def to_bytes(self) -> bytes:
        """Encode the address as a `DirectAddress` protobuf message."""
        return DirectAddress(
            key=self.key,
            addresses=self.addresses[:ADDRESSES_MAX],
            relay=self.relay,
            call_back=self.call_back,
            metered=self.metered,
        ).SerializeToString()

    @classmethod
    def from_bytes(cls, data: bytes) -> "Address":
        """Decode a `DirectAddress` protobuf message.

        Raises:
            BadFrame: the data is not a valid address.
        """
        try:
            said = _ADDRESSES.parse(data)
        except DecodeError:
            raise BadFrame("the address cannot be read") from None
        if len(said.key) != KEY_BYTES or len(said.relay) > RELAY_CHARACTERS_MAX:
            raise BadFrame(f"invalid address: expected a short relay URL and a key of {KEY_BYTES} bytes")
        return cls(said.key, tuple(said.addresses[:ADDRESSES_MAX]), said.relay, said.call_back, said.metered)

    def dialled_from(self, own: Sequence[str], relays: Sequence[str]) -> "Address":
        """Return a copy of a peer's address data with only the IP addresses that are safe to connect to.

        The peer supplied them, so they must not direct packets at services that only this machine can reach. Loopback
        addresses are kept only if `own`, this host's addresses, has one too. The peer's iroh relay (a server that
        forwards traffic across NATs) is kept only if the operator has listed it in `relays`.
        """
        near = any(ip is not None and ip.is_loopback for ip in map(_ip, own))
        kept = tuple(
            address
            for address in self.addresses
            if (ip := _ip(address)) is not None
            and not (ip.is_unspecified or ip.is_multicast or ip.is_link_local)
            and (near or not ip.is_loopback)
        )
        return replace(self, addresses=kept, relay=self.relay if self.relay in relays else "")


def _ip(address: str) -> IPv4Address | IPv6Address | None:
    """Return the IP address in an `IP:PORT` string, or None if the string is invalid."""
    host, _, port = address.rpartition(":")
    try:
        ip = ip_address(host.removeprefix("[").removesuffix("]"))
    except ValueError:
        return None
    if not (port.isascii() and port.isdigit() and 0 < int(port[:6]) < 65536):
        return None
    return (ip.ipv4_mapped or ip) if isinstance(ip, IPv6Address) else ip
