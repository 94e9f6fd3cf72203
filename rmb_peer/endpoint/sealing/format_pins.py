"""Who has shown that it speaks format 2, and with which prekey (spec sealed 5). Pure; `keeper` stores it."""

from collections.abc import Callable, Iterator

from google.protobuf.message import DecodeError

from rmb_peer.protocol.address import Address
from rmb_peer.protocol.pb.sealed_pb2 import FormatPin

LASTING_MAX = 50_000
"""Gateways that are pinned for good, about 10 MB. Anybody can make twins, so later ones do not push out these."""

PASSING_MAX = 5_000
"""Sessions, and further gateways: the one that has not changed for longest makes room."""


class FormatPins:
    """Pins by address.

    Attributes:
        on_change: gets name and value of each pin that changes; an empty value for one that is gone.
    """

    def __init__(self, lasting_max: int = LASTING_MAX, passing_max: int = PASSING_MAX) -> None:
        """Begin with none."""
        self.on_change: Callable[[bytes, bytes], None] = lambda name, value: None
        self._lasting_max, self._passing_max = lasting_max, passing_max
        self._lasting: dict[bytes, bytes] = {}
        self._passing: dict[bytes, bytes] = {}
        self._names_of_twin: dict[bytes, set[bytes]] = {}

    def get(self, address: Address) -> FormatPin | None:
        """The pin of an address, unless there is none or it is damaged."""
        return self._read(str(address).encode())

    def of_twin(self, twin: int) -> Iterator[FormatPin]:
        """Yield the pins of a twin's gateway and of all its sessions."""
        key = b"%d" % twin
        pins = map(self._read, (key, *self._names_of_twin.get(key, ())))
        return (pin for pin in pins if pin is not None)

    def stored(self) -> dict[bytes, bytes]:
        """Return all pins as `on_change` reported them."""
        return self._lasting | self._passing

    def _read(self, name: bytes) -> FormatPin | None:
        value = self._lasting.get(name) or self._passing.get(name)
        try:
            return FormatPin.FromString(value) if value else None
        except DecodeError:
            return None

    def put(self, address: Address, pin: FormatPin) -> None:
        """Set the pin of an address."""
        name, value = str(address).encode(), pin.SerializeToString()
        self.restore(name, value)
        self.on_change(name, value)

    def restore(self, name: bytes, value: bytes) -> None:
        """Take what `on_change` got in an earlier run."""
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
            self.on_change(oldest, b"")


def _twin_of(name: bytes) -> bytes:
    return name.partition(b":")[0]
