from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class StreamFrame(_message.Message):
    __slots__ = ("parts", "abort", "ack")
    PARTS_FIELD_NUMBER: _ClassVar[int]
    ABORT_FIELD_NUMBER: _ClassVar[int]
    ACK_FIELD_NUMBER: _ClassVar[int]
    parts: StreamParts
    abort: StreamError
    ack: StreamAck
    def __init__(self, parts: _Optional[_Union[StreamParts, _Mapping]] = ..., abort: _Optional[_Union[StreamError, _Mapping]] = ..., ack: _Optional[_Union[StreamAck, _Mapping]] = ...) -> None: ...

class StreamParts(_message.Message):
    __slots__ = ("first", "round", "parts")
    FIRST_FIELD_NUMBER: _ClassVar[int]
    ROUND_FIELD_NUMBER: _ClassVar[int]
    PARTS_FIELD_NUMBER: _ClassVar[int]
    first: int
    round: int
    parts: _containers.RepeatedCompositeFieldContainer[StreamPart]
    def __init__(self, first: _Optional[int] = ..., round: _Optional[int] = ..., parts: _Optional[_Iterable[_Union[StreamPart, _Mapping]]] = ...) -> None: ...

class StreamPart(_message.Message):
    __slots__ = ("payload", "schema", "traceparent", "more", "error")
    PAYLOAD_FIELD_NUMBER: _ClassVar[int]
    SCHEMA_FIELD_NUMBER: _ClassVar[int]
    TRACEPARENT_FIELD_NUMBER: _ClassVar[int]
    MORE_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    payload: bytes
    schema: str
    traceparent: str
    more: bool
    error: StreamError
    def __init__(self, payload: _Optional[bytes] = ..., schema: _Optional[str] = ..., traceparent: _Optional[str] = ..., more: _Optional[bool] = ..., error: _Optional[_Union[StreamError, _Mapping]] = ...) -> None: ...

class StreamError(_message.Message):
    __slots__ = ("code", "text")
    CODE_FIELD_NUMBER: _ClassVar[int]
    TEXT_FIELD_NUMBER: _ClassVar[int]
    code: int
    text: str
    def __init__(self, code: _Optional[int] = ..., text: _Optional[str] = ...) -> None: ...

class StreamAck(_message.Message):
    __slots__ = ("stored", "parts_limit", "bytes_limit", "timeout_s", "gap_round", "gap_at", "closed")
    STORED_FIELD_NUMBER: _ClassVar[int]
    PARTS_LIMIT_FIELD_NUMBER: _ClassVar[int]
    BYTES_LIMIT_FIELD_NUMBER: _ClassVar[int]
    TIMEOUT_S_FIELD_NUMBER: _ClassVar[int]
    GAP_ROUND_FIELD_NUMBER: _ClassVar[int]
    GAP_AT_FIELD_NUMBER: _ClassVar[int]
    CLOSED_FIELD_NUMBER: _ClassVar[int]
    stored: int
    parts_limit: int
    bytes_limit: int
    timeout_s: int
    gap_round: int
    gap_at: int
    closed: bool
    def __init__(self, stored: _Optional[int] = ..., parts_limit: _Optional[int] = ..., bytes_limit: _Optional[int] = ..., timeout_s: _Optional[int] = ..., gap_round: _Optional[int] = ..., gap_at: _Optional[int] = ..., closed: _Optional[bool] = ...) -> None: ...

class ConnectionFrame(_message.Message):
    __slots__ = ("parts", "ack", "reset", "window_end", "window_number")
    PARTS_FIELD_NUMBER: _ClassVar[int]
    ACK_FIELD_NUMBER: _ClassVar[int]
    RESET_FIELD_NUMBER: _ClassVar[int]
    WINDOW_END_FIELD_NUMBER: _ClassVar[int]
    WINDOW_NUMBER_FIELD_NUMBER: _ClassVar[int]
    parts: StreamParts
    ack: StreamAck
    reset: StreamError
    window_end: int
    window_number: int
    def __init__(self, parts: _Optional[_Union[StreamParts, _Mapping]] = ..., ack: _Optional[_Union[StreamAck, _Mapping]] = ..., reset: _Optional[_Union[StreamError, _Mapping]] = ..., window_end: _Optional[int] = ..., window_number: _Optional[int] = ...) -> None: ...
