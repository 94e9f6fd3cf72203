"""Every key of the relay's store.

On a single server mailboxes have the names that other relays give them, so that a store can be shared (spec rmb 6.7).
On a cluster all keys of one twin carry the hash tag `{<twin>}`, so that one script can touch them. The hosted registry
has one hash tag, and keeps apart from the hash `twin` of another implementation (spec rmb 7.4).
"""

from rmb_peer.protocol.address import Address


def mailbox_key(owner: Address, *, cluster: bool = False) -> str:
    """The stream that holds the undelivered envelopes of one session."""
    twin = f"{{{owner.twin}}}" if cluster else str(owner.twin)
    return f"stream:{twin}" if owner.session is None else f"stream:{twin}:{owner.session}"


def stored_key(twin: int) -> str:
    """How much is stored for a twin: a hash of counts."""
    return f"relay.stored:{{{twin}}}"


def shares_key(owner: Address) -> str:
    """Who has sent what waits in a mailbox: a hash of counts."""
    return f"relay.shares:{{{owner.twin}}}:{mailbox_field(owner)}"


def mailbox_field(owner: Address) -> str:
    """The field of `stored_key` that counts one mailbox."""
    return "m" if owner.session is None else f"m:{owner.session}"


def owner_of_field(twin: int, field: bytes) -> Address | None:
    """The mailbox that a field counts; `None` when it counts something else."""
    kind, colon, session = field.partition(b":")
    if kind != b"m":
        return None
    try:
        return Address(twin, session.decode() if colon else None)
    except UnicodeDecodeError:
        return None


def owner_of_mailbox(key: bytes) -> Address | None:
    """The reverse of `mailbox_key`, for both layouts; `None` when it is no such key."""
    kind, _, rest = key.partition(b":")
    twin, colon, session = rest.partition(b":")
    number = _read_twin(twin[1:-1] if twin.startswith(b"{") and twin.endswith(b"}") else twin)
    if kind != b"stream" or number is None:
        return None
    try:
        return Address(number, session.decode() if colon else None)
    except UnicodeDecodeError:
        return None


def twin_of_stored(key: bytes) -> int | None:
    """The reverse of `stored_key`; `None` when it is no such key."""
    if not (key.startswith(b"relay.stored:{") and key.endswith(b"}")):
        return None
    return _read_twin(key[len(b"relay.stored:{") : -1])


def _read_twin(text: bytes) -> int | None:
    if not (text.isdigit() and len(text) <= 10) or (text.startswith(b"0") and text != b"0"):
        return None
    return int(text)


def dropped_key(process: str, twin: int | None = None) -> str:
    """A list of what was dropped for appends of a process, until it has told the requesters; on a cluster, of those for
    one twin."""
    return f"relay.dropped.{process}" if twin is None else f"relay.dropped.{process}:{{{twin}}}"


def presence_key(twin: int) -> str:
    """Where the sessions of a twin are connected: a hash, session to process and generation."""
    return f"relay.presence:{{{twin}}}"


def outbox_key(domain: str) -> str:
    """The stream of envelopes that wait for another relay."""
    return f"relay.outbox:{{{domain}}}"


def outbox_state_key(domain: str) -> str:
    """What is known about an outbox and its relay: a hash of bytes, health, and what the operator has asked for."""
    return f"relay.outbox.state:{{{domain}}}"


def outbox_lease_key(domain: str) -> str:
    """The process that empties an outbox, for a few seconds at a time."""
    return f"relay.outbox.lease:{{{domain}}}"


def outbox_marker_key(domain: str, process: str) -> str:
    """The result of the last batch that a process put into an outbox, so that a repetition only reads it."""
    return f"relay.outbox.put:{{{domain}}}:{process}"


def moved_key(mailbox: str) -> str:
    """The relay in whose outbox the last envelopes are that left a mailbox, because its twin uses other relays."""
    return f"relay.moved:{{{mailbox}}}"


OUTBOX_CALLS = "relay.outbox.calls"
"""The channel on which processes tell each other that something was put into an outbox."""


def presence_field(session: str | None) -> str:
    """Which session, in that hash. Absent and empty ids are two sessions."""
    return "-" if session is None else f"={session}"


def appended_key(process: str, twin: int | None = None) -> str:
    """The number and the result of a process's last batch of appends; on a cluster, of those for one twin."""
    return f"relay.appended.{process}" if twin is None else f"relay.appended.{process}:{{{twin}}}"


def process_channel(process: str) -> str:
    """The channel on which a process is told about its sessions."""
    return f"relay.process.{process}"


def lease_key(name: str) -> str:
    """The holder of a lease: a string that expires."""
    return f"relay.lease:{{{name}}}"


FORMAT = "relay.format"
"""The version of the data: a hash (`rmb_peer/store/data_format.py`)."""

EARLIER = "relay.earlier"
"""Unix millisecond, written once. Mail stored before it may come from a release that did not check signatures, and is
not dropped for lack of one."""

OURS = (b"stream:", b"relay.", b"rmb:registry:", b"{relay.processes}")
"""Begin the names of all keys of a relay."""

STORED = "relay.stored"
"""How much is stored in all: a hash of counts."""

OUTBOXES = "relay.outboxes"
"""The set of relays for which something waits, or waited."""

OUTBOX_SHARES = "relay.outboxes.shares"
"""What each sender has waiting for other relays: a hash of counts."""

IDENTITY = "relay.identity"
"""The secret seed of the relay, in hex, unless it is kept in a file."""


ABOUT = "relay.about"
"""What the relay on this store is called, for commands such as `invite`: JSON."""

INVITATIONS = "relay.invitations"
"""Hash: SHA-256 of a ticket, in hex, to its name and last day as JSON."""

INVITED = "relay.invited"
"""Hash: `<SHA-256 of a ticket>:<twin>` to the Unix second when the twin first came with it."""

TICKET_HOLDERS = "relay.ticket-holders"
"""Hash: twin to the SHA-256 of the ticket that it showed last, in hex."""

PROVISIONAL_ACCOUNTS = "relay.provisional:{ids}:accounts"
"""Hash: account in hex to `<provisional id> <network of the client>`."""

PROVISIONAL_RECORDS = "relay.provisional:{ids}:records"
"""Hash: provisional id to signed record as JSON."""

TICKET_CHANGES = "relay.ticket-changes"
"""How often a twin has shown another ticket than before, or an invitation was taken back."""


def posted_key(digest: str) -> str:
    """The result of a post of another relay, for a few minutes."""
    return f"relay.posted:{{{digest}}}"


AWAITED = "relay.awaited"
"""The requests that were posted to other relays and may be answered without a signature: a sorted set, by the second
until which they wait."""


def peer_key(name: str) -> str:
    """The public key of another relay, for a day."""
    return f"relay.peer:{{{name}}}"


def twin_key(twin_id: int) -> str:
    """The record of a twin as a registry elsewhere last had it: a string that expires."""
    return f"relay.twin:{{{twin_id}}}"


PROCESSES = "relay.processes"
"""The living processes: a sorted set, by the millisecond until which their entry holds."""

JOINS = "{relay.processes}.joins"
"""How many processes have started so far. In the same slot as `PROCESSES`."""

PROCESSES_CHANNEL = "relay.processes"
"""The channel on which a starting process announces itself."""

SUSPENDED = "relay.suspended"
"""The set of twins that the operator has shut out."""

SUSPENSIONS = "relay.suspensions"
"""How often that set has changed."""

_REGISTRY = "rmb:registry:{v1}:"

REGISTRY_ACCOUNTS = _REGISTRY + "accounts"
"""Hash: account in hex to id."""

REGISTRY_KEYS = _REGISTRY + "keys"
"""Hash: working key or former root in hex to id, also revoked ones; and id to its last 32 of these."""

REGISTRY_CLAIMS = _REGISTRY + "claims"
"""Sorted set: accounts with an id and no record, by time of the claim."""

REGISTRY_LAST_ID = _REGISTRY + "last-id"
"""The id allocated last."""

REGISTRY_RECORDS = _REGISTRY + "records"
"""Hash: id to signed record as JSON."""

REGISTRY_IDS = _REGISTRY + "ids"
"""Sorted set: ids with a record, by id."""

REGISTRY_CHANGES = _REGISTRY + "changes"
"""Sorted set: ids with a record, by number of their last change."""

REGISTRY_LAST_CHANGE = _REGISTRY + "last-change"
"""The number of the last change."""

REGISTRY_FEED = _REGISTRY + "feed"
"""Random name of this numbering; another one means that Redis was reset."""

AGREED_POSITION = _REGISTRY + "px"
"""Hash, where these keys are a copy of an agreed registry: `number` of the last entry applied, `whole`, and the
`socket` of the px member."""


def agreed_outcome(feed: str, number: int) -> str:
    """String, for a minute: how an entry of the log ended."""
    return f"{AGREED_POSITION}:outcome:{feed}:{number}"
