from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class Ballot(_message.Message):
    __slots__ = ("number", "member")
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    MEMBER_FIELD_NUMBER: _ClassVar[int]
    number: int
    member: str
    def __init__(self, number: _Optional[int] = ..., member: _Optional[str] = ...) -> None: ...

class Submission(_message.Message):
    __slots__ = ("client", "seq", "data", "origin")
    CLIENT_FIELD_NUMBER: _ClassVar[int]
    SEQ_FIELD_NUMBER: _ClassVar[int]
    DATA_FIELD_NUMBER: _ClassVar[int]
    ORIGIN_FIELD_NUMBER: _ClassVar[int]
    client: bytes
    seq: int
    data: _containers.RepeatedScalarFieldContainer[bytes]
    origin: str
    def __init__(self, client: _Optional[bytes] = ..., seq: _Optional[int] = ..., data: _Optional[_Iterable[bytes]] = ..., origin: _Optional[str] = ...) -> None: ...

class Batch(_message.Message):
    __slots__ = ("messages", "time_ms")
    MESSAGES_FIELD_NUMBER: _ClassVar[int]
    TIME_MS_FIELD_NUMBER: _ClassVar[int]
    messages: _containers.RepeatedCompositeFieldContainer[Submission]
    time_ms: int
    def __init__(self, messages: _Optional[_Iterable[_Union[Submission, _Mapping]]] = ..., time_ms: _Optional[int] = ...) -> None: ...

class Configuration(_message.Message):
    __slots__ = ("voters", "invited", "recovers")
    VOTERS_FIELD_NUMBER: _ClassVar[int]
    INVITED_FIELD_NUMBER: _ClassVar[int]
    RECOVERS_FIELD_NUMBER: _ClassVar[int]
    voters: _containers.RepeatedScalarFieldContainer[str]
    invited: _containers.RepeatedScalarFieldContainer[str]
    recovers: bool
    def __init__(self, voters: _Optional[_Iterable[str]] = ..., invited: _Optional[_Iterable[str]] = ..., recovers: _Optional[bool] = ...) -> None: ...

class Nothing(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class Entry(_message.Message):
    __slots__ = ("batch", "configuration", "nothing")
    BATCH_FIELD_NUMBER: _ClassVar[int]
    CONFIGURATION_FIELD_NUMBER: _ClassVar[int]
    NOTHING_FIELD_NUMBER: _ClassVar[int]
    batch: Batch
    configuration: Configuration
    nothing: Nothing
    def __init__(self, batch: _Optional[_Union[Batch, _Mapping]] = ..., configuration: _Optional[_Union[Configuration, _Mapping]] = ..., nothing: _Optional[_Union[Nothing, _Mapping]] = ...) -> None: ...

class Report(_message.Message):
    __slots__ = ("slot", "ballot", "entry")
    SLOT_FIELD_NUMBER: _ClassVar[int]
    BALLOT_FIELD_NUMBER: _ClassVar[int]
    ENTRY_FIELD_NUMBER: _ClassVar[int]
    slot: int
    ballot: Ballot
    entry: bytes
    def __init__(self, slot: _Optional[int] = ..., ballot: _Optional[_Union[Ballot, _Mapping]] = ..., entry: _Optional[bytes] = ...) -> None: ...

class Prepare(_message.Message):
    __slots__ = ("ballot",)
    BALLOT_FIELD_NUMBER: _ClassVar[int]
    ballot: Ballot
    def __init__(self, ballot: _Optional[_Union[Ballot, _Mapping]] = ...) -> None: ...

class Promise(_message.Message):
    __slots__ = ("ballot", "mark", "accepted")
    BALLOT_FIELD_NUMBER: _ClassVar[int]
    MARK_FIELD_NUMBER: _ClassVar[int]
    ACCEPTED_FIELD_NUMBER: _ClassVar[int]
    ballot: Ballot
    mark: int
    accepted: _containers.RepeatedCompositeFieldContainer[Report]
    def __init__(self, ballot: _Optional[_Union[Ballot, _Mapping]] = ..., mark: _Optional[int] = ..., accepted: _Optional[_Iterable[_Union[Report, _Mapping]]] = ...) -> None: ...

class Refuse(_message.Message):
    __slots__ = ("promised",)
    PROMISED_FIELD_NUMBER: _ClassVar[int]
    promised: Ballot
    def __init__(self, promised: _Optional[_Union[Ballot, _Mapping]] = ...) -> None: ...

class Accept(_message.Message):
    __slots__ = ("ballot", "first", "entries", "mark")
    BALLOT_FIELD_NUMBER: _ClassVar[int]
    FIRST_FIELD_NUMBER: _ClassVar[int]
    ENTRIES_FIELD_NUMBER: _ClassVar[int]
    MARK_FIELD_NUMBER: _ClassVar[int]
    ballot: Ballot
    first: int
    entries: _containers.RepeatedScalarFieldContainer[bytes]
    mark: int
    def __init__(self, ballot: _Optional[_Union[Ballot, _Mapping]] = ..., first: _Optional[int] = ..., entries: _Optional[_Iterable[bytes]] = ..., mark: _Optional[int] = ...) -> None: ...

class Accepted(_message.Message):
    __slots__ = ("ballot", "first", "last")
    BALLOT_FIELD_NUMBER: _ClassVar[int]
    FIRST_FIELD_NUMBER: _ClassVar[int]
    LAST_FIELD_NUMBER: _ClassVar[int]
    ballot: Ballot
    first: int
    last: int
    def __init__(self, ballot: _Optional[_Union[Ballot, _Mapping]] = ..., first: _Optional[int] = ..., last: _Optional[int] = ...) -> None: ...

class Decided(_message.Message):
    __slots__ = ("ballot", "mark")
    BALLOT_FIELD_NUMBER: _ClassVar[int]
    MARK_FIELD_NUMBER: _ClassVar[int]
    ballot: Ballot
    mark: int
    def __init__(self, ballot: _Optional[_Union[Ballot, _Mapping]] = ..., mark: _Optional[int] = ...) -> None: ...

class Want(_message.Message):
    __slots__ = ("first",)
    FIRST_FIELD_NUMBER: _ClassVar[int]
    first: int
    def __init__(self, first: _Optional[int] = ...) -> None: ...

class Chosen(_message.Message):
    __slots__ = ("first", "entries")
    FIRST_FIELD_NUMBER: _ClassVar[int]
    ENTRIES_FIELD_NUMBER: _ClassVar[int]
    first: int
    entries: _containers.RepeatedScalarFieldContainer[bytes]
    def __init__(self, first: _Optional[int] = ..., entries: _Optional[_Iterable[bytes]] = ...) -> None: ...

class Beat(_message.Message):
    __slots__ = ("round", "recall")
    ROUND_FIELD_NUMBER: _ClassVar[int]
    RECALL_FIELD_NUMBER: _ClassVar[int]
    round: int
    recall: int
    def __init__(self, round: _Optional[int] = ..., recall: _Optional[int] = ...) -> None: ...

class Beaten(_message.Message):
    __slots__ = ("round", "candidate", "able", "mark", "number", "digest", "time_ms", "seen_ballot", "seen_slot", "abstains", "unsynced")
    ROUND_FIELD_NUMBER: _ClassVar[int]
    CANDIDATE_FIELD_NUMBER: _ClassVar[int]
    ABLE_FIELD_NUMBER: _ClassVar[int]
    MARK_FIELD_NUMBER: _ClassVar[int]
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    DIGEST_FIELD_NUMBER: _ClassVar[int]
    TIME_MS_FIELD_NUMBER: _ClassVar[int]
    SEEN_BALLOT_FIELD_NUMBER: _ClassVar[int]
    SEEN_SLOT_FIELD_NUMBER: _ClassVar[int]
    ABSTAINS_FIELD_NUMBER: _ClassVar[int]
    UNSYNCED_FIELD_NUMBER: _ClassVar[int]
    round: int
    candidate: Ballot
    able: bool
    mark: int
    number: int
    digest: bytes
    time_ms: int
    seen_ballot: Ballot
    seen_slot: int
    abstains: bool
    unsynced: int
    def __init__(self, round: _Optional[int] = ..., candidate: _Optional[_Union[Ballot, _Mapping]] = ..., able: _Optional[bool] = ..., mark: _Optional[int] = ..., number: _Optional[int] = ..., digest: _Optional[bytes] = ..., time_ms: _Optional[int] = ..., seen_ballot: _Optional[_Union[Ballot, _Mapping]] = ..., seen_slot: _Optional[int] = ..., abstains: _Optional[bool] = ..., unsynced: _Optional[int] = ...) -> None: ...

class Recalled(_message.Message):
    __slots__ = ("token", "promised", "mark", "accepted")
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    PROMISED_FIELD_NUMBER: _ClassVar[int]
    MARK_FIELD_NUMBER: _ClassVar[int]
    ACCEPTED_FIELD_NUMBER: _ClassVar[int]
    token: int
    promised: Ballot
    mark: int
    accepted: _containers.RepeatedCompositeFieldContainer[Report]
    def __init__(self, token: _Optional[int] = ..., promised: _Optional[_Union[Ballot, _Mapping]] = ..., mark: _Optional[int] = ..., accepted: _Optional[_Iterable[_Union[Report, _Mapping]]] = ...) -> None: ...

class Submit(_message.Message):
    __slots__ = ("messages", "passed_on")
    MESSAGES_FIELD_NUMBER: _ClassVar[int]
    PASSED_ON_FIELD_NUMBER: _ClassVar[int]
    messages: _containers.RepeatedCompositeFieldContainer[Submission]
    passed_on: bool
    def __init__(self, messages: _Optional[_Iterable[_Union[Submission, _Mapping]]] = ..., passed_on: _Optional[bool] = ...) -> None: ...

class Expected(_message.Message):
    __slots__ = ("client", "seq")
    CLIENT_FIELD_NUMBER: _ClassVar[int]
    SEQ_FIELD_NUMBER: _ClassVar[int]
    client: bytes
    seq: int
    def __init__(self, client: _Optional[bytes] = ..., seq: _Optional[int] = ...) -> None: ...

class AskMark(_message.Message):
    __slots__ = ("token",)
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    token: int
    def __init__(self, token: _Optional[int] = ...) -> None: ...

class MarkIs(_message.Message):
    __slots__ = ("token", "mark")
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    MARK_FIELD_NUMBER: _ClassVar[int]
    token: int
    mark: int
    def __init__(self, token: _Optional[int] = ..., mark: _Optional[int] = ...) -> None: ...

class Confirm(_message.Message):
    __slots__ = ("ballot", "round")
    BALLOT_FIELD_NUMBER: _ClassVar[int]
    ROUND_FIELD_NUMBER: _ClassVar[int]
    ballot: Ballot
    round: int
    def __init__(self, ballot: _Optional[_Union[Ballot, _Mapping]] = ..., round: _Optional[int] = ...) -> None: ...

class Confirmed(_message.Message):
    __slots__ = ("ballot", "round")
    BALLOT_FIELD_NUMBER: _ClassVar[int]
    ROUND_FIELD_NUMBER: _ClassVar[int]
    ballot: Ballot
    round: int
    def __init__(self, ballot: _Optional[_Union[Ballot, _Mapping]] = ..., round: _Optional[int] = ...) -> None: ...

class TakeOver(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class Reconfigure(_message.Message):
    __slots__ = ("voters", "remove", "readmit")
    VOTERS_FIELD_NUMBER: _ClassVar[int]
    REMOVE_FIELD_NUMBER: _ClassVar[int]
    READMIT_FIELD_NUMBER: _ClassVar[int]
    voters: _containers.RepeatedScalarFieldContainer[str]
    remove: _containers.RepeatedScalarFieldContainer[str]
    readmit: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, voters: _Optional[_Iterable[str]] = ..., remove: _Optional[_Iterable[str]] = ..., readmit: _Optional[_Iterable[str]] = ...) -> None: ...

class Era(_message.Message):
    __slots__ = ("cluster", "after")
    CLUSTER_FIELD_NUMBER: _ClassVar[int]
    AFTER_FIELD_NUMBER: _ClassVar[int]
    cluster: str
    after: int
    def __init__(self, cluster: _Optional[str] = ..., after: _Optional[int] = ...) -> None: ...

class Receipt(_message.Message):
    __slots__ = ("client", "seq", "last", "number")
    CLIENT_FIELD_NUMBER: _ClassVar[int]
    SEQ_FIELD_NUMBER: _ClassVar[int]
    LAST_FIELD_NUMBER: _ClassVar[int]
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    client: bytes
    seq: int
    last: int
    number: int
    def __init__(self, client: _Optional[bytes] = ..., seq: _Optional[int] = ..., last: _Optional[int] = ..., number: _Optional[int] = ...) -> None: ...

class Snapshot(_message.Message):
    __slots__ = ("slot", "configuration", "eras", "number", "digest", "time_ms", "receipts", "application")
    SLOT_FIELD_NUMBER: _ClassVar[int]
    CONFIGURATION_FIELD_NUMBER: _ClassVar[int]
    ERAS_FIELD_NUMBER: _ClassVar[int]
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    DIGEST_FIELD_NUMBER: _ClassVar[int]
    TIME_MS_FIELD_NUMBER: _ClassVar[int]
    RECEIPTS_FIELD_NUMBER: _ClassVar[int]
    APPLICATION_FIELD_NUMBER: _ClassVar[int]
    slot: int
    configuration: Configuration
    eras: _containers.RepeatedCompositeFieldContainer[Era]
    number: int
    digest: bytes
    time_ms: int
    receipts: _containers.RepeatedCompositeFieldContainer[Receipt]
    application: bytes
    def __init__(self, slot: _Optional[int] = ..., configuration: _Optional[_Union[Configuration, _Mapping]] = ..., eras: _Optional[_Iterable[_Union[Era, _Mapping]]] = ..., number: _Optional[int] = ..., digest: _Optional[bytes] = ..., time_ms: _Optional[int] = ..., receipts: _Optional[_Iterable[_Union[Receipt, _Mapping]]] = ..., application: _Optional[bytes] = ...) -> None: ...

class Message(_message.Message):
    __slots__ = ("prepare", "promise", "refuse", "accept", "accepted", "decided", "want", "chosen", "beat", "beaten", "submit", "expected", "ask_mark", "mark_is", "confirm", "confirmed", "take_over", "reconfigure", "snapshot", "recalled", "consumed", "cluster", "compressed")
    PREPARE_FIELD_NUMBER: _ClassVar[int]
    PROMISE_FIELD_NUMBER: _ClassVar[int]
    REFUSE_FIELD_NUMBER: _ClassVar[int]
    ACCEPT_FIELD_NUMBER: _ClassVar[int]
    ACCEPTED_FIELD_NUMBER: _ClassVar[int]
    DECIDED_FIELD_NUMBER: _ClassVar[int]
    WANT_FIELD_NUMBER: _ClassVar[int]
    CHOSEN_FIELD_NUMBER: _ClassVar[int]
    BEAT_FIELD_NUMBER: _ClassVar[int]
    BEATEN_FIELD_NUMBER: _ClassVar[int]
    SUBMIT_FIELD_NUMBER: _ClassVar[int]
    EXPECTED_FIELD_NUMBER: _ClassVar[int]
    ASK_MARK_FIELD_NUMBER: _ClassVar[int]
    MARK_IS_FIELD_NUMBER: _ClassVar[int]
    CONFIRM_FIELD_NUMBER: _ClassVar[int]
    CONFIRMED_FIELD_NUMBER: _ClassVar[int]
    TAKE_OVER_FIELD_NUMBER: _ClassVar[int]
    RECONFIGURE_FIELD_NUMBER: _ClassVar[int]
    SNAPSHOT_FIELD_NUMBER: _ClassVar[int]
    RECALLED_FIELD_NUMBER: _ClassVar[int]
    CONSUMED_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_FIELD_NUMBER: _ClassVar[int]
    COMPRESSED_FIELD_NUMBER: _ClassVar[int]
    prepare: Prepare
    promise: Promise
    refuse: Refuse
    accept: Accept
    accepted: Accepted
    decided: Decided
    want: Want
    chosen: Chosen
    beat: Beat
    beaten: Beaten
    submit: Submit
    expected: Expected
    ask_mark: AskMark
    mark_is: MarkIs
    confirm: Confirm
    confirmed: Confirmed
    take_over: TakeOver
    reconfigure: Reconfigure
    snapshot: Snapshot
    recalled: Recalled
    consumed: int
    cluster: str
    compressed: bytes
    def __init__(self, prepare: _Optional[_Union[Prepare, _Mapping]] = ..., promise: _Optional[_Union[Promise, _Mapping]] = ..., refuse: _Optional[_Union[Refuse, _Mapping]] = ..., accept: _Optional[_Union[Accept, _Mapping]] = ..., accepted: _Optional[_Union[Accepted, _Mapping]] = ..., decided: _Optional[_Union[Decided, _Mapping]] = ..., want: _Optional[_Union[Want, _Mapping]] = ..., chosen: _Optional[_Union[Chosen, _Mapping]] = ..., beat: _Optional[_Union[Beat, _Mapping]] = ..., beaten: _Optional[_Union[Beaten, _Mapping]] = ..., submit: _Optional[_Union[Submit, _Mapping]] = ..., expected: _Optional[_Union[Expected, _Mapping]] = ..., ask_mark: _Optional[_Union[AskMark, _Mapping]] = ..., mark_is: _Optional[_Union[MarkIs, _Mapping]] = ..., confirm: _Optional[_Union[Confirm, _Mapping]] = ..., confirmed: _Optional[_Union[Confirmed, _Mapping]] = ..., take_over: _Optional[_Union[TakeOver, _Mapping]] = ..., reconfigure: _Optional[_Union[Reconfigure, _Mapping]] = ..., snapshot: _Optional[_Union[Snapshot, _Mapping]] = ..., recalled: _Optional[_Union[Recalled, _Mapping]] = ..., consumed: _Optional[int] = ..., cluster: _Optional[str] = ..., compressed: _Optional[bytes] = ...) -> None: ...

class Record(_message.Message):
    __slots__ = ("promised", "stored", "marked")
    PROMISED_FIELD_NUMBER: _ClassVar[int]
    STORED_FIELD_NUMBER: _ClassVar[int]
    MARKED_FIELD_NUMBER: _ClassVar[int]
    promised: Ballot
    stored: Report
    marked: int
    def __init__(self, promised: _Optional[_Union[Ballot, _Mapping]] = ..., stored: _Optional[_Union[Report, _Mapping]] = ..., marked: _Optional[int] = ...) -> None: ...

class Block(_message.Message):
    __slots__ = ("records",)
    RECORDS_FIELD_NUMBER: _ClassVar[int]
    records: _containers.RepeatedCompositeFieldContainer[Record]
    def __init__(self, records: _Optional[_Iterable[_Union[Record, _Mapping]]] = ...) -> None: ...

class Checkpoint(_message.Message):
    __slots__ = ("snapshot", "promised", "accepted", "installed")
    SNAPSHOT_FIELD_NUMBER: _ClassVar[int]
    PROMISED_FIELD_NUMBER: _ClassVar[int]
    ACCEPTED_FIELD_NUMBER: _ClassVar[int]
    INSTALLED_FIELD_NUMBER: _ClassVar[int]
    snapshot: Snapshot
    promised: Ballot
    accepted: _containers.RepeatedCompositeFieldContainer[Report]
    installed: bool
    def __init__(self, snapshot: _Optional[_Union[Snapshot, _Mapping]] = ..., promised: _Optional[_Union[Ballot, _Mapping]] = ..., accepted: _Optional[_Iterable[_Union[Report, _Mapping]]] = ..., installed: _Optional[bool] = ...) -> None: ...

class Card(_message.Message):
    __slots__ = ("member", "cluster", "application", "reader", "life", "compression", "preferred", "removals")
    MEMBER_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_FIELD_NUMBER: _ClassVar[int]
    APPLICATION_FIELD_NUMBER: _ClassVar[int]
    READER_FIELD_NUMBER: _ClassVar[int]
    LIFE_FIELD_NUMBER: _ClassVar[int]
    COMPRESSION_FIELD_NUMBER: _ClassVar[int]
    PREFERRED_FIELD_NUMBER: _ClassVar[int]
    REMOVALS_FIELD_NUMBER: _ClassVar[int]
    member: str
    cluster: str
    application: str
    reader: bool
    life: int
    compression: bool
    preferred: bool
    removals: bool
    def __init__(self, member: _Optional[str] = ..., cluster: _Optional[str] = ..., application: _Optional[str] = ..., reader: _Optional[bool] = ..., life: _Optional[int] = ..., compression: _Optional[bool] = ..., preferred: _Optional[bool] = ..., removals: _Optional[bool] = ...) -> None: ...

class Hello(_message.Message):
    __slots__ = ("version", "card", "certificates", "nonce", "signature")
    VERSION_FIELD_NUMBER: _ClassVar[int]
    CARD_FIELD_NUMBER: _ClassVar[int]
    CERTIFICATES_FIELD_NUMBER: _ClassVar[int]
    NONCE_FIELD_NUMBER: _ClassVar[int]
    SIGNATURE_FIELD_NUMBER: _ClassVar[int]
    version: int
    card: Card
    certificates: _containers.RepeatedScalarFieldContainer[bytes]
    nonce: bytes
    signature: bytes
    def __init__(self, version: _Optional[int] = ..., card: _Optional[_Union[Card, _Mapping]] = ..., certificates: _Optional[_Iterable[bytes]] = ..., nonce: _Optional[bytes] = ..., signature: _Optional[bytes] = ...) -> None: ...

class Welcome(_message.Message):
    __slots__ = ("card", "refusal", "removed_as_of")
    CARD_FIELD_NUMBER: _ClassVar[int]
    REFUSAL_FIELD_NUMBER: _ClassVar[int]
    REMOVED_AS_OF_FIELD_NUMBER: _ClassVar[int]
    card: Card
    refusal: str
    removed_as_of: int
    def __init__(self, card: _Optional[_Union[Card, _Mapping]] = ..., refusal: _Optional[str] = ..., removed_as_of: _Optional[int] = ...) -> None: ...
