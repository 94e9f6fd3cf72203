from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class MessagesQuestion(_message.Message):
    __slots__ = ("network", "author", "filters", "stream", "incarnation_ns", "after", "bytes_max", "wait_ms", "flow", "after_time_ns", "start_sequence", "start_time_ns", "confirmed", "packed", "zstd", "batch_signature", "gap_us", "wire_bytes", "large_groups", "share_digest", "overlapping", "left_out", "bookmark", "keys", "key_value")
    class LeftOut(_message.Message):
        __slots__ = ("filters", "excluded", "through")
        FILTERS_FIELD_NUMBER: _ClassVar[int]
        EXCLUDED_FIELD_NUMBER: _ClassVar[int]
        THROUGH_FIELD_NUMBER: _ClassVar[int]
        filters: _containers.RepeatedScalarFieldContainer[str]
        excluded: _containers.RepeatedScalarFieldContainer[str]
        through: int
        def __init__(self, filters: _Optional[_Iterable[str]] = ..., excluded: _Optional[_Iterable[str]] = ..., through: _Optional[int] = ...) -> None: ...
    NETWORK_FIELD_NUMBER: _ClassVar[int]
    AUTHOR_FIELD_NUMBER: _ClassVar[int]
    FILTERS_FIELD_NUMBER: _ClassVar[int]
    STREAM_FIELD_NUMBER: _ClassVar[int]
    INCARNATION_NS_FIELD_NUMBER: _ClassVar[int]
    AFTER_FIELD_NUMBER: _ClassVar[int]
    BYTES_MAX_FIELD_NUMBER: _ClassVar[int]
    WAIT_MS_FIELD_NUMBER: _ClassVar[int]
    FLOW_FIELD_NUMBER: _ClassVar[int]
    AFTER_TIME_NS_FIELD_NUMBER: _ClassVar[int]
    START_SEQUENCE_FIELD_NUMBER: _ClassVar[int]
    START_TIME_NS_FIELD_NUMBER: _ClassVar[int]
    CONFIRMED_FIELD_NUMBER: _ClassVar[int]
    PACKED_FIELD_NUMBER: _ClassVar[int]
    ZSTD_FIELD_NUMBER: _ClassVar[int]
    BATCH_SIGNATURE_FIELD_NUMBER: _ClassVar[int]
    GAP_US_FIELD_NUMBER: _ClassVar[int]
    WIRE_BYTES_FIELD_NUMBER: _ClassVar[int]
    LARGE_GROUPS_FIELD_NUMBER: _ClassVar[int]
    SHARE_DIGEST_FIELD_NUMBER: _ClassVar[int]
    OVERLAPPING_FIELD_NUMBER: _ClassVar[int]
    LEFT_OUT_FIELD_NUMBER: _ClassVar[int]
    BOOKMARK_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    KEY_VALUE_FIELD_NUMBER: _ClassVar[int]
    network: str
    author: bytes
    filters: _containers.RepeatedScalarFieldContainer[str]
    stream: str
    incarnation_ns: int
    after: int
    bytes_max: int
    wait_ms: int
    flow: bytes
    after_time_ns: int
    start_sequence: int
    start_time_ns: int
    confirmed: int
    packed: bool
    zstd: bool
    batch_signature: bool
    gap_us: int
    wire_bytes: int
    large_groups: bool
    share_digest: bytes
    overlapping: _containers.RepeatedScalarFieldContainer[str]
    left_out: _containers.RepeatedCompositeFieldContainer[MessagesQuestion.LeftOut]
    bookmark: bytes
    keys: bool
    key_value: bool
    def __init__(self, network: _Optional[str] = ..., author: _Optional[bytes] = ..., filters: _Optional[_Iterable[str]] = ..., stream: _Optional[str] = ..., incarnation_ns: _Optional[int] = ..., after: _Optional[int] = ..., bytes_max: _Optional[int] = ..., wait_ms: _Optional[int] = ..., flow: _Optional[bytes] = ..., after_time_ns: _Optional[int] = ..., start_sequence: _Optional[int] = ..., start_time_ns: _Optional[int] = ..., confirmed: _Optional[int] = ..., packed: _Optional[bool] = ..., zstd: _Optional[bool] = ..., batch_signature: _Optional[bool] = ..., gap_us: _Optional[int] = ..., wire_bytes: _Optional[int] = ..., large_groups: _Optional[bool] = ..., share_digest: _Optional[bytes] = ..., overlapping: _Optional[_Iterable[str]] = ..., left_out: _Optional[_Iterable[_Union[MessagesQuestion.LeftOut, _Mapping]]] = ..., bookmark: _Optional[bytes] = ..., keys: _Optional[bool] = ..., key_value: _Optional[bool] = ...) -> None: ...

class MessagesAnswer(_message.Message):
    __slots__ = ("stream", "incarnation_ns", "after", "records", "through", "first", "pending", "streams", "through_time_ns", "moved", "removed", "packed", "turn", "held_us", "share", "bookmark", "earlier_author", "hops", "keys")
    STREAM_FIELD_NUMBER: _ClassVar[int]
    INCARNATION_NS_FIELD_NUMBER: _ClassVar[int]
    AFTER_FIELD_NUMBER: _ClassVar[int]
    RECORDS_FIELD_NUMBER: _ClassVar[int]
    THROUGH_FIELD_NUMBER: _ClassVar[int]
    FIRST_FIELD_NUMBER: _ClassVar[int]
    PENDING_FIELD_NUMBER: _ClassVar[int]
    STREAMS_FIELD_NUMBER: _ClassVar[int]
    THROUGH_TIME_NS_FIELD_NUMBER: _ClassVar[int]
    MOVED_FIELD_NUMBER: _ClassVar[int]
    REMOVED_FIELD_NUMBER: _ClassVar[int]
    PACKED_FIELD_NUMBER: _ClassVar[int]
    TURN_FIELD_NUMBER: _ClassVar[int]
    HELD_US_FIELD_NUMBER: _ClassVar[int]
    SHARE_FIELD_NUMBER: _ClassVar[int]
    BOOKMARK_FIELD_NUMBER: _ClassVar[int]
    EARLIER_AUTHOR_FIELD_NUMBER: _ClassVar[int]
    HOPS_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    stream: str
    incarnation_ns: int
    after: int
    records: _containers.RepeatedCompositeFieldContainer[SignedRecord]
    through: int
    first: int
    pending: int
    streams: _containers.RepeatedScalarFieldContainer[str]
    through_time_ns: int
    moved: bool
    removed: int
    packed: PackedRecords
    turn: int
    held_us: int
    share: _containers.RepeatedScalarFieldContainer[str]
    bookmark: bytes
    earlier_author: bytes
    hops: int
    keys: KeyList
    def __init__(self, stream: _Optional[str] = ..., incarnation_ns: _Optional[int] = ..., after: _Optional[int] = ..., records: _Optional[_Iterable[_Union[SignedRecord, _Mapping]]] = ..., through: _Optional[int] = ..., first: _Optional[int] = ..., pending: _Optional[int] = ..., streams: _Optional[_Iterable[str]] = ..., through_time_ns: _Optional[int] = ..., moved: _Optional[bool] = ..., removed: _Optional[int] = ..., packed: _Optional[_Union[PackedRecords, _Mapping]] = ..., turn: _Optional[int] = ..., held_us: _Optional[int] = ..., share: _Optional[_Iterable[str]] = ..., bookmark: _Optional[bytes] = ..., earlier_author: _Optional[bytes] = ..., hops: _Optional[int] = ..., keys: _Optional[_Union[KeyList, _Mapping]] = ...) -> None: ...

class KeyList(_message.Message):
    __slots__ = ("filters", "revisions", "last", "more", "is_confirmed")
    class Revision(_message.Message):
        __slots__ = ("subject", "sequence", "time_ns", "is_deleted")
        SUBJECT_FIELD_NUMBER: _ClassVar[int]
        SEQUENCE_FIELD_NUMBER: _ClassVar[int]
        TIME_NS_FIELD_NUMBER: _ClassVar[int]
        IS_DELETED_FIELD_NUMBER: _ClassVar[int]
        subject: str
        sequence: int
        time_ns: int
        is_deleted: bool
        def __init__(self, subject: _Optional[str] = ..., sequence: _Optional[int] = ..., time_ns: _Optional[int] = ..., is_deleted: _Optional[bool] = ...) -> None: ...
    FILTERS_FIELD_NUMBER: _ClassVar[int]
    REVISIONS_FIELD_NUMBER: _ClassVar[int]
    LAST_FIELD_NUMBER: _ClassVar[int]
    MORE_FIELD_NUMBER: _ClassVar[int]
    IS_CONFIRMED_FIELD_NUMBER: _ClassVar[int]
    filters: _containers.RepeatedScalarFieldContainer[str]
    revisions: _containers.RepeatedCompositeFieldContainer[KeyList.Revision]
    last: int
    more: bool
    is_confirmed: bool
    def __init__(self, filters: _Optional[_Iterable[str]] = ..., revisions: _Optional[_Iterable[_Union[KeyList.Revision, _Mapping]]] = ..., last: _Optional[int] = ..., more: _Optional[bool] = ..., is_confirmed: _Optional[bool] = ...) -> None: ...

class PackedRecords(_message.Message):
    __slots__ = ("count", "signing", "body", "plain_bytes")
    COUNT_FIELD_NUMBER: _ClassVar[int]
    SIGNING_FIELD_NUMBER: _ClassVar[int]
    BODY_FIELD_NUMBER: _ClassVar[int]
    PLAIN_BYTES_FIELD_NUMBER: _ClassVar[int]
    count: int
    signing: int
    body: bytes
    plain_bytes: int
    def __init__(self, count: _Optional[int] = ..., signing: _Optional[int] = ..., body: _Optional[bytes] = ..., plain_bytes: _Optional[int] = ...) -> None: ...

class SignedRecord(_message.Message):
    __slots__ = ("record", "signature")
    RECORD_FIELD_NUMBER: _ClassVar[int]
    SIGNATURE_FIELD_NUMBER: _ClassVar[int]
    record: bytes
    signature: bytes
    def __init__(self, record: _Optional[bytes] = ..., signature: _Optional[bytes] = ...) -> None: ...

class ObjectsQuestion(_message.Message):
    __slots__ = ("network", "author", "bucket", "incarnation_ns", "after", "bytes_max", "wait_ms", "until_whole", "began_at", "listed_within_ms", "seen_revision", "run")
    NETWORK_FIELD_NUMBER: _ClassVar[int]
    AUTHOR_FIELD_NUMBER: _ClassVar[int]
    BUCKET_FIELD_NUMBER: _ClassVar[int]
    INCARNATION_NS_FIELD_NUMBER: _ClassVar[int]
    AFTER_FIELD_NUMBER: _ClassVar[int]
    BYTES_MAX_FIELD_NUMBER: _ClassVar[int]
    WAIT_MS_FIELD_NUMBER: _ClassVar[int]
    UNTIL_WHOLE_FIELD_NUMBER: _ClassVar[int]
    BEGAN_AT_FIELD_NUMBER: _ClassVar[int]
    LISTED_WITHIN_MS_FIELD_NUMBER: _ClassVar[int]
    SEEN_REVISION_FIELD_NUMBER: _ClassVar[int]
    RUN_FIELD_NUMBER: _ClassVar[int]
    network: str
    author: bytes
    bucket: str
    incarnation_ns: int
    after: int
    bytes_max: int
    wait_ms: int
    until_whole: bool
    began_at: int
    listed_within_ms: int
    seen_revision: int
    run: int
    def __init__(self, network: _Optional[str] = ..., author: _Optional[bytes] = ..., bucket: _Optional[str] = ..., incarnation_ns: _Optional[int] = ..., after: _Optional[int] = ..., bytes_max: _Optional[int] = ..., wait_ms: _Optional[int] = ..., until_whole: _Optional[bool] = ..., began_at: _Optional[int] = ..., listed_within_ms: _Optional[int] = ..., seen_revision: _Optional[int] = ..., run: _Optional[int] = ...) -> None: ...

class ObjectsAnswer(_message.Message):
    __slots__ = ("incarnation_ns", "after", "changes", "through", "last", "whole", "listing", "run")
    INCARNATION_NS_FIELD_NUMBER: _ClassVar[int]
    AFTER_FIELD_NUMBER: _ClassVar[int]
    CHANGES_FIELD_NUMBER: _ClassVar[int]
    THROUGH_FIELD_NUMBER: _ClassVar[int]
    LAST_FIELD_NUMBER: _ClassVar[int]
    WHOLE_FIELD_NUMBER: _ClassVar[int]
    LISTING_FIELD_NUMBER: _ClassVar[int]
    RUN_FIELD_NUMBER: _ClassVar[int]
    incarnation_ns: int
    after: int
    changes: _containers.RepeatedCompositeFieldContainer[SignedRecord]
    through: int
    last: int
    whole: bool
    listing: ObjectsListing
    run: int
    def __init__(self, incarnation_ns: _Optional[int] = ..., after: _Optional[int] = ..., changes: _Optional[_Iterable[_Union[SignedRecord, _Mapping]]] = ..., through: _Optional[int] = ..., last: _Optional[int] = ..., whole: _Optional[bool] = ..., listing: _Optional[_Union[ObjectsListing, _Mapping]] = ..., run: _Optional[int] = ...) -> None: ...

class ObjectsListing(_message.Message):
    __slots__ = ("revision", "age_ms", "fresh", "complete", "error", "hashing", "unreadable", "archived", "problems")
    class Problem(_message.Message):
        __slots__ = ("key", "reason", "archived")
        KEY_FIELD_NUMBER: _ClassVar[int]
        REASON_FIELD_NUMBER: _ClassVar[int]
        ARCHIVED_FIELD_NUMBER: _ClassVar[int]
        key: str
        reason: str
        archived: bool
        def __init__(self, key: _Optional[str] = ..., reason: _Optional[str] = ..., archived: _Optional[bool] = ...) -> None: ...
    REVISION_FIELD_NUMBER: _ClassVar[int]
    AGE_MS_FIELD_NUMBER: _ClassVar[int]
    FRESH_FIELD_NUMBER: _ClassVar[int]
    COMPLETE_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    HASHING_FIELD_NUMBER: _ClassVar[int]
    UNREADABLE_FIELD_NUMBER: _ClassVar[int]
    ARCHIVED_FIELD_NUMBER: _ClassVar[int]
    PROBLEMS_FIELD_NUMBER: _ClassVar[int]
    revision: int
    age_ms: int
    fresh: bool
    complete: bool
    error: str
    hashing: int
    unreadable: int
    archived: int
    problems: _containers.RepeatedCompositeFieldContainer[ObjectsListing.Problem]
    def __init__(self, revision: _Optional[int] = ..., age_ms: _Optional[int] = ..., fresh: _Optional[bool] = ..., complete: _Optional[bool] = ..., error: _Optional[str] = ..., hashing: _Optional[int] = ..., unreadable: _Optional[int] = ..., archived: _Optional[int] = ..., problems: _Optional[_Iterable[_Union[ObjectsListing.Problem, _Mapping]]] = ...) -> None: ...

class BytesQuestion(_message.Message):
    __slots__ = ("network", "author", "bucket", "pieces", "zstd_bytes_max")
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
    ZSTD_BYTES_MAX_FIELD_NUMBER: _ClassVar[int]
    network: str
    author: bytes
    bucket: str
    pieces: _containers.RepeatedCompositeFieldContainer[BytesQuestion.Piece]
    zstd_bytes_max: int
    def __init__(self, network: _Optional[str] = ..., author: _Optional[bytes] = ..., bucket: _Optional[str] = ..., pieces: _Optional[_Iterable[_Union[BytesQuestion.Piece, _Mapping]]] = ..., zstd_bytes_max: _Optional[int] = ...) -> None: ...

class BytesAnswer(_message.Message):
    __slots__ = ("pieces", "zstd", "too_large")
    class Piece(_message.Message):
        __slots__ = ("data", "missing")
        DATA_FIELD_NUMBER: _ClassVar[int]
        MISSING_FIELD_NUMBER: _ClassVar[int]
        data: bytes
        missing: str
        def __init__(self, data: _Optional[bytes] = ..., missing: _Optional[str] = ...) -> None: ...
    PIECES_FIELD_NUMBER: _ClassVar[int]
    ZSTD_FIELD_NUMBER: _ClassVar[int]
    TOO_LARGE_FIELD_NUMBER: _ClassVar[int]
    pieces: _containers.RepeatedCompositeFieldContainer[BytesAnswer.Piece]
    zstd: bytes
    too_large: bool
    def __init__(self, pieces: _Optional[_Iterable[_Union[BytesAnswer.Piece, _Mapping]]] = ..., zstd: _Optional[bytes] = ..., too_large: _Optional[bool] = ...) -> None: ...
