from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable
from typing import ClassVar as _ClassVar, Optional as _Optional

DESCRIPTOR: _descriptor.FileDescriptor

class DirectAddress(_message.Message):
    __slots__ = ("key", "addresses", "relay", "call_back", "metered")
    KEY_FIELD_NUMBER: _ClassVar[int]
    ADDRESSES_FIELD_NUMBER: _ClassVar[int]
    RELAY_FIELD_NUMBER: _ClassVar[int]
    CALL_BACK_FIELD_NUMBER: _ClassVar[int]
    METERED_FIELD_NUMBER: _ClassVar[int]
    key: bytes
    addresses: _containers.RepeatedScalarFieldContainer[str]
    relay: str
    call_back: bool
    metered: bool
    def __init__(self, key: _Optional[bytes] = ..., addresses: _Optional[_Iterable[str]] = ..., relay: _Optional[str] = ..., call_back: _Optional[bool] = ..., metered: _Optional[bool] = ...) -> None: ...

class DirectHello(_message.Message):
    __slots__ = ("twin", "instance")
    TWIN_FIELD_NUMBER: _ClassVar[int]
    INSTANCE_FIELD_NUMBER: _ClassVar[int]
    twin: int
    instance: bytes
    def __init__(self, twin: _Optional[int] = ..., instance: _Optional[bytes] = ...) -> None: ...
