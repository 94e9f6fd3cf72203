"""The sender's progress with a message that travels in pieces (docs/protocol/durable.md, section 10). No I/O."""

from rmb_peer.durable.base import MessageId
from rmb_peer.protocol.pb.durable_pb2 import Batch, Record

PIECE_BYTES_MAX = 512 * 1024


class Upload:
    """Cuts one message into pieces.

    Attributes:
        id, record: the message.
        head: its record without the payload.
        size_bytes: the size of the payload.
        offset: where the next piece begins.
        waits: no piece may follow until the last one is acknowledged.
    """

    def __init__(self, message_id: MessageId, record: Record, *, resumes: bool) -> None:
        """With `resumes`, the first piece is empty: it asks how much the receiver has."""
        self.id = message_id
        self.record = record
        fields = {field.name: value for field, value in record.message.ListFields()}
        self._payload: bytes = fields.pop("payload")
        self.head = Record(message=fields, keep_s=record.keep_s)
        self.size_bytes = len(self._payload)
        self.offset = 0
        self.waits = False
        self._asks = resumes

    def cut(self, batch: Batch, bytes_max: int) -> None:
        """Turn the batch of `head` into the next piece."""
        size_bytes = 0 if self._asks else min(bytes_max, PIECE_BYTES_MAX)
        piece = batch.piece
        piece.message.CopyFrom(batch.messages.pop())
        piece.size = self.size_bytes
        piece.offset = self.offset
        piece.data = self._payload[self.offset : self.offset + size_bytes]
        self.offset = min(self.offset + size_bytes, self.size_bytes)
        self.waits = self._asks or self.offset == self.size_bytes

    def acknowledged(self, end: int, received: int) -> bool:
        """Note what the receiver had after the piece up to `end`, which got no result. Return false after a gap."""
        if self._asks:
            self._asks = self.waits = False
        self.offset = max(self.offset, received)
        return end <= received <= self.size_bytes and end < self.size_bytes
