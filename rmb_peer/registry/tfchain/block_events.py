"""Decoding of a block's `TwinStored` and `TwinUpdated` events (spec tfchain 3, 9).

Finding one event requires decoding all events of the block, with the metadata of the runtime that wrote them.
`substrate-interface` does that and gives each twin's byte range. The twin itself is decoded here, because that library
represents bytes ambiguously (spec tfchain 11).
"""

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any, Literal

from rmb_peer.protocol.twin import Twin
from rmb_peer.registry.tfchain.errors import NodeFailed, NodeRefused
from rmb_peer.registry.tfchain.header import Header
from rmb_peer.registry.tfchain.node import Node
from rmb_peer.registry.tfchain.records import decode_twin
from rmb_peer.registry.tfchain.storage import EVENTS_KEY

PALLET = "TfgridModule"

Kind = Literal["stored", "updated"]
_KINDS: dict[str, Kind] = {"TwinStored": "stored", "TwinUpdated": "updated"}


class EventsMissing(Exception):
    """The node has pruned this block's events; it keeps only the state of recent blocks."""


class EventsUnreadable(Exception):
    """A tfchain block's events cannot be decoded with the type definitions (metadata) that the chain publishes."""


@dataclass(frozen=True, slots=True)
class TwinEvent:
    """A chain event that created or updated a twin; `twin` is the complete new record."""

    kind: Kind
    twin: Twin


class EventReader:
    """Reads the events that create or update twins from the blocks of one tfchain node.

    It reloads the type definitions needed for decoding (metadata) whenever the chain's code (runtime) is upgraded.
    """

    def __init__(self, node: Node) -> None:
        self._node = node
        self._version: int | None = None
        self._decoder: _Decoder | None = None

    def read(self, block: Header) -> tuple[TwinEvent, ...]:
        """Return the twin events of a block, in order.

        Raises:
            EventsMissing: the node has pruned them.
            EventsUnreadable: they cannot be decoded.
            NodeFailed: no usable response.
        """
        try:
            raw = self._node.request("state_getStorage", "0x" + EVENTS_KEY.hex(), block.hash)
            if raw is None:
                return ()
            data = _bytes(raw)
            decoder = self._decoder_for(block)
        except NodeRefused as refused:
            raise EventsMissing(str(refused)) from None
        if not decoder.may_hold_twins(data):
            return ()
        return tuple(decoder.twins_in(data))

    def _decoder_for(self, block: Header) -> "_Decoder":
        """Return a decoder for the events of `block`.

        Their encoding depends on the version of the chain's code (runtime) that executed the block, which is the
        version recorded at the parent block.
        """
        answer = self._node.request("state_getRuntimeVersion", block.parent)
        version = answer.get("specVersion") if isinstance(answer, dict) else None
        if type(version) is not int:
            raise NodeFailed("it does not report its runtime version")
        if self._decoder is None or version != self._version:
            self._decoder = _Decoder(self._node.interface(block.hash))
            self._version = version
        return self._decoder


class _Decoder:
    """A decoder for tfchain block events, valid for one version of the chain's code (runtime)."""

    def __init__(self, interface: Any) -> None:
        self._config = interface.runtime_config
        self._metadata = interface.metadata
        try:
            pallet = self._metadata.get_metadata_pallet(PALLET)
            events = {event.value["name"]: event.value["index"] for event in pallet.events}
            self._event_indexes = [bytes([pallet.value["index"], events[name]]) for name in _KINDS]
            system = self._metadata.get_metadata_pallet("System")
            self._type = system.get_storage_function("Events").get_value_type_string()
        except (AttributeError, KeyError, TypeError, ValueError) as error:
            raise NodeFailed(f"its metadata has no events of {PALLET} ({type(error).__name__})") from error

    def may_hold_twins(self, data: bytes) -> bool:
        """Return whether a block's encoded events may include a twin event, so that most blocks need no decoding.

        It searches `data` for the two bytes (pallet and event index) that identify such an event.
        """
        return any(mark in data for mark in self._event_indexes)

    def twins_in(self, data: bytes) -> Iterator[TwinEvent]:
        """Decode all events of a block, and yield the twin events.

        Raises:
            EventsUnreadable: they cannot be decoded.
        """
        from scalecodec.base import ScaleBytes

        try:
            records = self._config.create_scale_object(self._type, data=ScaleBytes(data), metadata=self._metadata)
            records.decode()
            for record in records.elements:
                pallet, event = record.value_object["event"].value_object
                if pallet == PALLET and event.value_object[0] in _KINDS:
                    field = event.value_object[1]
                    twin = decode_twin(data[field.data_start_offset : field.data_end_offset])
                    yield TwinEvent(_KINDS[event.value_object[0]], twin)
        except Exception as error:
            # The library raises many different exception types for malformed bytes.
            raise EventsUnreadable(f"{type(error).__name__}: {error}"[:200]) from error


def _bytes(text: Any) -> bytes:
    if isinstance(text, str) and text.startswith("0x"):
        try:
            return bytes.fromhex(text[2:])
        except ValueError:
            pass
    raise NodeFailed("it sent events that are not hex-encoded")
