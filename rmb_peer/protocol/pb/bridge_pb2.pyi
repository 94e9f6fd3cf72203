from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class MessagesQuestion(_message.Message):
    __slots__ = ("network", "author", "filters", "stream", "incarnation_ns", "after", "bytes_max", "wait_ms", "flow")
    NETWORK_FIELD_NUMBER: _ClassVar[int]
    AUTHOR_FIELD_NUMBER: _ClassVar[int]
    FILTERS_FIELD_NUMBER: _ClassVar[int]
    STREAM_FIELD_NUMBER: _ClassVar[int]
    INCARNATION_NS_FIELD_NUMBER: _ClassVar[int]
    AFTER_FIELD_NUMBER: _ClassVar[int]
    BYTES_MAX_FIELD_NUMBER: _ClassVar[int]
    WAIT_MS_FIELD_NUMBER: _ClassVar[int]
    FLOW_FIELD_NUMBER: _ClassVar[int]
    network: str
    author: bytes
    filters: _containers.RepeatedScalarFieldContainer[str]
    stream: str
    incarnation_ns: int
    after: int
    bytes_max: int
    wait_ms: int
    flow: bytes
    def __init__(self, network: _Optional[str] = ..., author: _Optional[bytes] = ..., filters: _Optional[_Iterable[str]] = ..., stream: _Optional[str] = ..., incarnation_ns: _Optional[int] = ..., after: _Optional[int] = ..., bytes_max: _Optional[int] = ..., wait_ms: _Optional[int] = ..., flow: _Optional[bytes] = ...) -> None: ...

class MessagesAnswer(_message.Message):
    __slots__ = ("stream", "incarnation_ns", "after", "records", "through", "first", "pending", "streams")
    STREAM_FIELD_NUMBER: _ClassVar[int]
    INCARNATION_NS_FIELD_NUMBER: _ClassVar[int]
    AFTER_FIELD_NUMBER: _ClassVar[int]
    RECORDS_FIELD_NUMBER: _ClassVar[int]
    THROUGH_FIELD_NUMBER: _ClassVar[int]
    FIRST_FIELD_NUMBER: _ClassVar[int]
    PENDING_FIELD_NUMBER: _ClassVar[int]
    STREAMS_FIELD_NUMBER: _ClassVar[int]
    stream: str
    incarnation_ns: int
    after: int
    records: _containers.RepeatedCompositeFieldContainer[SignedRecord]
    through: int
    first: int
    pending: int
    streams: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, stream: _Optional[str] = ..., incarnation_ns: _Optional[int] = ..., after: _Optional[int] = ..., records: _Optional[_Iterable[_Union[SignedRecord, _Mapping]]] = ..., through: _Optional[int] = ..., first: _Optional[int] = ..., pending: _Optional[int] = ..., streams: _Optional[_Iterable[str]] = ...) -> None: ...

class SignedRecord(_message.Message):
    __slots__ = ("record", "signature")
    RECORD_FIELD_NUMBER: _ClassVar[int]
    SIGNATURE_FIELD_NUMBER: _ClassVar[int]
    record: bytes
    signature: bytes
    def __init__(self, record: _Optional[bytes] = ..., signature: _Optional[bytes] = ...) -> None: ...

class ObjectsQuestion(_message.Message):
    __slots__ = ("network", "author", "bucket", "incarnation_ns", "after", "bytes_max", "wait_ms", "until_whole", "began_at")
    NETWORK_FIELD_NUMBER: _ClassVar[int]
    AUTHOR_FIELD_NUMBER: _ClassVar[int]
    BUCKET_FIELD_NUMBER: _ClassVar[int]
    INCARNATION_NS_FIELD_NUMBER: _ClassVar[int]
    AFTER_FIELD_NUMBER: _ClassVar[int]
    BYTES_MAX_FIELD_NUMBER: _ClassVar[int]
    WAIT_MS_FIELD_NUMBER: _ClassVar[int]
    UNTIL_WHOLE_FIELD_NUMBER: _ClassVar[int]
    BEGAN_AT_FIELD_NUMBER: _ClassVar[int]
    network: str
    author: bytes
    bucket: str
    incarnation_ns: int
    after: int
    bytes_max: int
    wait_ms: int
    until_whole: bool
    began_at: int
    def __init__(self, network: _Optional[str] = ..., author: _Optional[bytes] = ..., bucket: _Optional[str] = ..., incarnation_ns: _Optional[int] = ..., after: _Optional[int] = ..., bytes_max: _Optional[int] = ..., wait_ms: _Optional[int] = ..., until_whole: _Optional[bool] = ..., began_at: _Optional[int] = ...) -> None: ...

class ObjectsAnswer(_message.Message):
    __slots__ = ("incarnation_ns", "after", "changes", "through", "last", "whole")
    INCARNATION_NS_FIELD_NUMBER: _ClassVar[int]
    AFTER_FIELD_NUMBER: _ClassVar[int]
    CHANGES_FIELD_NUMBER: _ClassVar[int]
    THROUGH_FIELD_NUMBER: _ClassVar[int]
    LAST_FIELD_NUMBER: _ClassVar[int]
    WHOLE_FIELD_NUMBER: _ClassVar[int]
    incarnation_ns: int
    after: int
    changes: _containers.RepeatedCompositeFieldContainer[SignedRecord]
    through: int
    last: int
    whole: bool
    def __init__(self, incarnation_ns: _Optional[int] = ..., after: _Optional[int] = ..., changes: _Optional[_Iterable[_Union[SignedRecord, _Mapping]]] = ..., through: _Optional[int] = ..., last: _Optional[int] = ..., whole: _Optional[bool] = ...) -> None: ...

class BytesQuestion(_message.Message):
    __slots__ = ("network", "author", "bucket", "pieces")
    class Piece(_message.Message):
        __slots__ = ("root", "start", "length", "outboard")
        ROOT_FIELD_NUMBER: _ClassVar[int]
        START_FIELD_NUMBER: _ClassVar[int]
        LENGTH_FIELD_NUMBER: _ClassVar[int]
        OUTBOARD_FIELD_NUMBER: _ClassVar[int]
        root: bytes
        start: int
        length: int
        outboard: bool
        def __init__(self, root: _Optional[bytes] = ..., start: _Optional[int] = ..., length: _Optional[int] = ..., outboard: _Optional[bool] = ...) -> None: ...
    NETWORK_FIELD_NUMBER: _ClassVar[int]
    AUTHOR_FIELD_NUMBER: _ClassVar[int]
    BUCKET_FIELD_NUMBER: _ClassVar[int]
    PIECES_FIELD_NUMBER: _ClassVar[int]
    network: str
    author: bytes
    bucket: str
    pieces: _containers.RepeatedCompositeFieldContainer[BytesQuestion.Piece]
    def __init__(self, network: _Optional[str] = ..., author: _Optional[bytes] = ..., bucket: _Optional[str] = ..., pieces: _Optional[_Iterable[_Union[BytesQuestion.Piece, _Mapping]]] = ...) -> None: ...

class BytesAnswer(_message.Message):
    __slots__ = ("pieces",)
    class Piece(_message.Message):
        __slots__ = ("data", "missing")
        DATA_FIELD_NUMBER: _ClassVar[int]
        MISSING_FIELD_NUMBER: _ClassVar[int]
        data: bytes
        missing: str
        def __init__(self, data: _Optional[bytes] = ..., missing: _Optional[str] = ...) -> None: ...
    PIECES_FIELD_NUMBER: _ClassVar[int]
    pieces: _containers.RepeatedCompositeFieldContainer[BytesAnswer.Piece]
    def __init__(self, pieces: _Optional[_Iterable[_Union[BytesAnswer.Piece, _Mapping]]] = ...) -> None: ...
