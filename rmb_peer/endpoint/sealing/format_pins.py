"""Format pins: records that a peer supports format 2, with its prekey, which prevent a downgrade (spec sealed 5).

No I/O; `prekey_store` persists the pins.
"""

from collections.abc import Callable, Iterator

from google.protobuf.message import DecodeError

from rmb_peer.protocol.address import Address
from rmb_peer.protocol.pb.sealed_pb2 import FormatPin

LASTING_MAX = 50_000
"""Maximum number of gateways whose format 2 support is remembered permanently; about 10 MB.

These records are never evicted, because an attacker could otherwise push them out by creating new twins, and then force
a downgrade to format 1.
"""

PASSING_MAX = 5_000
"""Maximum number of evictable pins.

The least recently changed pin is evicted first. Pins of named sessions are always evictable. So are the pins of further
gateways, once `LASTING_MAX` gateways have permanent pins.
"""


class FormatPins:
    """A bounded map from peer addresses to their pins.

    Attributes:
        listeners: called with the name and value of each changed pin; the value is empty for an evicted pin.
    """

    def __init__(self, lasting_max: int = LASTING_MAX, passing_max: int = PASSING_MAX) -> None:
        self.listeners: list[Callable[[bytes, bytes], None]] = []
        self._lasting_max = lasting_max
        self._passing_max = passing_max
        self._lasting: dict[bytes, bytes] = {}
        self._passing: dict[bytes, bytes] = {}
        self._names_of_twin: dict[bytes, set[bytes]] = {}

    def get(self, address: Address) -> FormatPin | None:
        """Return the pin of a peer address; `None` if missing or corrupt."""
        return self._read(str(address).encode())

    def of_twin(self, twin: int) -> Iterator[FormatPin]:
        """Yield the format pins of all addresses of a twin: its gateway and its named sessions."""
        key = b"%d" % twin
        pins = map(self._read, (key, *self._names_of_twin.get(key, ())))
        return (pin for pin in pins if pin is not None)

    def stored(self) -> dict[bytes, bytes]:
        """Return all pins for saving, as a dict from encoded peer address to serialised pin."""
        return self._lasting | self._passing

    def _read(self, name: bytes) -> FormatPin | None:
        value = self._lasting.get(name) or self._passing.get(name)
        try:
            return FormatPin.FromString(value) if value else None
        except DecodeError:
            return None

    def put(self, address: Address, pin: FormatPin) -> None:
        """Store the pin of a peer address, and tell the listeners."""
        name = str(address).encode()
        value = pin.SerializeToString()
        self.restore(name, value)
        self._tell(name, value)

    def restore(self, name: bytes, value: bytes) -> None:
        """Load one saved pin.

        `name` is the peer's encoded address, and `value` is the serialised pin. If this exceeds the limit on evictable
        pins, the oldest evictable pin is dropped.
        """
        if name in self._lasting or (name.isdigit() and len(self._lasting) < self._lasting_max):
            self._lasting[name] = value
            return
        self._passing.pop(name, None)
        self._passing[name] = value
        self._names_of_twin.setdefault(_twin_of(name), set()).add(name)
        if len(self._passing) > self._passing_max:
            oldest = next(iter(self._passing))
            del self._passing[oldest]
            names = self._names_of_twin[_twin_of(oldest)]
            names.remove(oldest)
            if not names:
                del self._names_of_twin[_twin_of(oldest)]
            self._tell(oldest, b"")

    def _tell(self, name: bytes, value: bytes) -> None:
        for listener in self.listeners:
            listener(name, value)


def _twin_of(name: bytes) -> bytes:
    return name.partition(b":")[0]
