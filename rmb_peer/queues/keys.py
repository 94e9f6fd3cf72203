"""Every Redis key that a gateway uses, and how long it lives.

Keys under `msgbus.` are the interface for local programs (spec rmb 5.1). Keys under `rmb:` are internal: a
remote command can name any list below `msgbus.`, but never one of these.
"""

OWN_PREFIX = "rmb:"
"""Begins every internal key; no program and no peer may name one."""

LOCAL_REQUESTS = "msgbus.system.local"
"""List. Clients push requests here; they are taken from the tail, whichever end they were pushed to."""

LOCAL_REPLIES = "msgbus.system.reply"
"""List. Services push their answers here."""

PUBLICATIONS = "msgbus.system.publish"
"""List. Programs push messages for topics here (docs/guides/topics.md)."""

SUBSCRIPTIONS = "msgbus.system.subscribe"
"""List. Programs say here which topic they want in which list of their own."""

ORDERED = "msgbus.system.ordered"
"""List. Messages that every gateway of a group delivers in the same order (docs/guides/ordered-lists.md)."""

ORDER_PREFIX = "msgbus.system.order."
"""List per group: its messages in that sequence."""

SYSTEM_PREFIX = "msgbus.system."
"""Begins all of these lists; no command of a peer can name one."""

COMMAND_PREFIX = "msgbus."
"""A request with command `x` is pushed to the list `msgbus.x`, which lives as long as its youngest request."""

LIST_ENTRIES_MAX = 10_000
"""Entries that one service list or `ret` list may hold (the Rust gateway trims to this number, spec rmb 5.1)."""

OUTBOX = "rmb:outbox"
"""Stream. What was taken and has not yet safely left."""

OUTBOX_LARGE_PREFIX = "rmb:outbox:large:"
"""List per large item in the outbox, by the id of its entry: holds the item alone. The entry has the kind in capitals,
and roughly the size in the place of the content. Both are made, and forgotten, at one instant."""

PARCEL_PREFIX = "rmb:parcel:"
"""List per large value on its way to a list of a program: holds the value alone, `large_values.PARCEL_S` long."""

PARCEL_TEXT_PREFIX = "rmb:parcel:text:"
"""String per large value that is being written piece by piece; lives no longer."""

PARCEL_NAME_PREFIX = "rmb:parcel:name:"
"""List that exists within one script: SORT reads from it which string to copy."""

TAKING_REQUESTS = "rmb:taking:local"
"""List. Target of the blocking move that waits for requests; emptied into the outbox."""

TAKING_REPLIES = "rmb:taking:reply"
"""List. The same for answers."""

DEAD = "rmb:dead"
"""Stream. What could not be delivered, with the reason."""

DEAD_ENTRIES_MAX = 10_000
"""Dead letters that are kept; then the oldest go."""

BACKLOG_PREFIX = "rmb:backlog:"
"""String per request that waits for answers: a serialised `Backlog`. It has no expiry while
an answer is missing, because the error at the deadline needs it, however late; afterwards it lives as long as the
request."""

DEADLINES = "rmb:deadlines"
"""Sorted set. The uid of each request that is not answered by everybody yet, by the Unix second at which the silent
ones become errors. Written in the same script as the backlog record."""

OPEN_PREFIX = "rmb:open:"
"""Hash per request to several destinations: twin to how often it was asked, for those that have not ended yet."""

TOLD_PREFIX = "rmb:told:"
"""Set per request to several destinations: twins whose ending was an error of ours; a later answer does not count."""

REMEMBERED = "rmb:outbox:remembered"
"""String. The last outbox entry whose backlog was written. What is found again up to here was remembered before."""

TAKES = "rmb:outbox:takes"
"""String. How many takes put something into the outbox; a gap shows that the answer to one is missing (`taking`)."""

PROBE = "rmb:probe"
"""Never exists. An empty SETRANGE on it changes nothing, and fails as every write would (full memory, full disk)."""

JOURNAL = "rmb:journal"
"""Stream. What happened to messages, packed; advisory, bounded by bytes and age (`journal`)."""

STATUS_LIVE = "rmb:status:live"
"""String. The current state of the gateway as JSON; written every few seconds."""

GATEWAY_CLIENT_PREFIX = "rmb-gateway-"
"""Begins the name of a gateway's connections in CLIENT LIST; two gateways on one store see each other by it."""

CALLER_GONE = "the caller has gone"
"""A program that no longer waits writes this string in the place of its `ret` list. Later answers are then dropped;
otherwise they would make a list without a reader."""

UNREAD_ERROR_S = 24 * 3600
"""How long a `ret` list lives that holds only an error of ours: in most cases its reader is gone."""

SEEN_PREFIX = "rmb:seen:"
"""String per message received; lives as long as the message, so that a repeat is recognised."""

UID_KEY = "rmb:uid-key"
"""String. Random bytes, made once per Redis, from which the uids of requests are derived."""

STATUS = "rmb:status"
"""Hash. Who this gateway is (twin, account, relays, version), for commands that talk only to Redis. What changes while
it runs is in `STATUS_LIVE`."""

FORMAT = "rmb:format"
"""Hash. The version of all this, for later releases and older ones (`rmb_peer/store/data_format.py`)."""

EARLIER = "rmb:earlier"
"""Hash, written once. Default limits do not delete what was stored up to `until_ms`, by a release that may not have had
them; `dead_bytes` is the size of the dead letters among that."""

COMMANDS = "rmb:commands"
"""Set. Commands that services announced; with `--known-commands-only` a gateway takes requests for no others."""


# Topics: one message to everybody who listens (docs/guides/topics.md).

TAKING_PUBLICATIONS = "rmb:taking:publish"
"""List. Target of the blocking move that waits for publications. What is in hand is in the same name with `:batch`."""

TAKING_SUBSCRIPTIONS = "rmb:taking:subscribe"
"""List. The same for subscriptions."""

TOPIC_OUTBOX = "rmb:topics:outbox"
"""Hash. Publications that nobody else has yet, by number and topic, for ten minutes at most."""

TOPIC_NUMBERS = "rmb:topics:numbers"
"""Hash. By topic: when we began to count our publications, and the last number."""

TOPIC_INCARNATION = "rmb:topics:incarnation"
"""String. The highest incarnation in which we have published; the next start goes above it."""

TOPIC_BATCHES = "rmb:topics:batches"
"""Hash. By topic: our last batch in each recent incarnation, as JSON. A restarted gateway detects a rollback by it."""

TOPIC_WRITES = "rmb:topics:writes"
"""String. Counts writes about topics; a running gateway sees from it that the store went back."""

TOPIC_SUBSCRIBERS = "rmb:topics:subscribers"
"""Hash. Subscriptions as JSON, by list and topic."""

TOPIC_NEIGHBORS = "rmb:topics:neighbors"
"""Hash. By topic the twins that were last our neighbors: whom to ask after a restart."""

TOPIC_POSITIONS = "rmb:topics:positions"
"""Hash. By topic with a durable subscription: how far we are with each author, as JSON. Fetching goes on there."""

TOPIC_READ_PREFIX = "rmb:topics:read:"
"""Hash per subscribed list: by author and topic, the last publication that it was given. Lives as long as the
subscription."""


# Ordered lists (docs/guides/ordered-lists.md).

ORDER_OUTBOX = "rmb:order:outbox"
"""List. The batch that is on its way into the log of the px cluster."""

ORDER_STAMP = "rmb:order:stamp"
"""String. Under which client id and count that batch is handed in; lives as long as the batch."""

ORDER_TRAIL_PREFIX = "rmb:order:trail:"
"""List for each group: its last positions, newest first, each with the checksum of the message there."""

ORDER_POSITIONS = "rmb:order:positions"
"""Hash. By group: the cluster, and the number up to which its log is in the group's list."""


# Leases: how a service takes work without losing it when it dies (docs/guides/leases.md).

LEASES = "rmb:leases"
"""Set. Names of lease lists; a janitor looks into those whose worker has no heartbeat."""

LEASE_PREFIX = "rmb:lease:"
"""List per lease, `rmb:lease:<worker>:<slot>:<command>`: what this slot of this worker has in hand, one entry."""

ALIVE_PREFIX = "rmb:alive:"
"""String per worker, with expiry: its heartbeat. Gone means dead."""

RETRIES = "rmb:retries"
"""Hash. How often unfinished work of a command is tried again, by command; absent means the default."""

TRIES_PREFIX = "rmb:tries:"
"""String per entry that a worker left unfinished: how many did. By the SHA-1 of the entry; lives as long as it."""

LATER = "rmb:later"
"""Sorted set. Unfinished work that waits for its next try, by Unix time; `reclaim.lua` writes the members."""


def lease_list(worker: str, slot: str, command: str) -> str:
    """The list that holds what one slot of a worker has in hand."""
    return f"{LEASE_PREFIX}{worker}:{slot}:{command}"


OWN_RECORD = "rmb:own-record"
"""String. Our record as the registry last had it, for a start while the registry is away."""


PREKEYS = "rmb:prekeys"
"""String. The secret halves of our prekeys: today's and the one before (spec sealed 2)."""

FORMAT_PINS = "rmb:format-pins"
"""Hash. By twin or session that speaks sealed format 2: a serialised `FormatPin` with its prekey."""


def twin_key(twin_id: int) -> str:
    """String. The record of another twin as the registry last had it, for a start while the registry is away."""
    return f"rmb:twin:{twin_id}"


def command_list(command: str) -> str:
    """The list on which a service waits for `command`."""
    return COMMAND_PREFIX + command
