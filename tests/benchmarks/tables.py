"""The tables of a result: which figures are shown under which heads. Pure."""

from collections.abc import Sequence
from dataclasses import dataclass

from tests.benchmarks.hops import REQUEST_HOPS
from tests.benchmarks.result import Entry, Result


@dataclass(frozen=True)
class Shape:
    """How the cases of a group are shown.

    Attributes:
        title: over the table.
        first: head of the column with the names.
        columns: head and figure of the others.
        note: what the reader has to know.
        may_lack: whether a case may lack figures, because a measurement did not finish.
    """

    title: str
    first: str
    columns: Sequence[tuple[str, str]]
    note: str = ""
    may_lack: bool = False


@dataclass(frozen=True)
class Table:
    """Texts, ready to be aligned.

    Attributes:
        title, note: above and below.
        heads: one for each column; all but the first one are numbers.
        rows: texts.
    """

    title: str
    heads: Sequence[str]
    rows: Sequence[Sequence[str]]
    note: str


PROCESSOR = "µs: processor time for one request and its response. The floor is their cryptography in format 1."
REQUESTS = (
    ("per s", "per_s"),
    ("p50 ms", "p50_ms"),
    ("p99 ms", "p99_ms"),
    ("gateways µs", "gateways_us"),
    ("relay µs", "relay_us"),
    ("Valkeys µs", "valkeys_us"),
    ("floor µs", "floor_us"),
    ("x floor", "cpu_by_floor"),
)
COUNTS = (("commands", "commands"), ("frames", "frames"))
ON_CURVE = REQUESTS[3:]
ENVELOPES = (("per s and core", "per_core_s"), ("per s", "per_s"), ("store µs", "store_us"))
UNFINISHED = "-"
WAN = f"One run each; {UNFINISHED} did not finish in time."
RAW = "Raw: the time that the uncompressed payload needs at the link's bandwidth."

SHAPES = {
    "node": Shape(
        "The Node library, through logins",
        "calls",
        (
            *REQUESTS[:6],
            ("programs µs", "programs_us"),
            ("disk B", "disk_bytes"),
            ("x port", "per_s_by_port"),
            ("NATS per s", "nats_per_s"),
            ("NATS p50 ms", "nats_p50_ms"),
        ),
        "One client and 16 workers that echo 100 B, unless a size is given. Processor time and disk writes are per "
        "call. x port: the rate, relative to that of the same programs on Redis's own port. NATS: two leaf nodes and a "
        "hub with TLS, which neither store messages nor encrypt them end to end.",
    ),
    "stored": Shape(
        "The Node library beside JetStream",
        "messages of 100 B",
        (
            *REQUESTS[:2],
            *REQUESTS[3:6],
            ("all µs", "cpu_us"),
            ("JetStream per s", "jetstream_per_s"),
            ("synced per s", "synced_per_s"),
        ),
        "One program sends at one site and has 16 handlers at the other. A run ends when all its messages are handled. "
        "JetStream stores a message at both leaf nodes, and a call at the far one, without its response. Synced: with "
        "`sync_interval: always`.",
    ),
    "main": Shape(
        "Requests in the README's setup",
        "requests",
        (
            *REQUESTS[:6],
            ("programs µs", "programs_us"),
            ("all µs", "cpu_us"),
            ("caller B", "caller_bytes"),
            ("receiver B", "receiver_bytes"),
            ("disk B", "disk_bytes"),
        ),
        "Per request and its echo, of 100 B unless a size is given: processor time, the bytes that stay in each site's "
        "Redis with the journal, and those that all processes write to disk.",
    ),
    "idle": Shape(
        "An idle network",
        "with its Redis",
        (("MiB", "mib"), ("% of a core", "percent"), ("MB written a day", "mb_per_day")),
        "The site has a login. Writes leave out the file system's own journal. They are 0 if TMPDIR is not on a disk.",
    ),
    "against": Shape(
        "Beside another make",
        "requests",
        (
            ("per s", "per_s"),
            ("theirs", "their_per_s"),
            ("x theirs", "per_s_by_theirs"),
            ("p50 ms", "p50_ms"),
            ("theirs", "their_p50_ms"),
            ("gateways µs", "gateways_us"),
            ("theirs", "their_gateways_us"),
            ("relay µs", "relay_us"),
            ("theirs", "their_relay_us"),
            ("Valkeys µs", "valkeys_us"),
            ("theirs", "their_valkeys_us"),
        ),
        "µs: processor time for one request and its response. A ratio is the median of the ratios of the rounds.",
    ),
    "requests": Shape(
        "Requests end to end",
        "requests",
        (*REQUESTS, *COUNTS),
        f"{PROCESSOR} Commands to the gateways' Valkeys, and frames of rmb.2 at the relay, are per request.",
    ),
    "hops": Shape(
        "Steps from process to process",
        "300 bytes by TCP",
        (("µs", "hop_us"), (f"{REQUEST_HOPS} of them, ms", "request_ms")),
        f"A request and its response take {REQUEST_HOPS} such steps, so no single call can be faster on this machine.",
    ),
    "envelopes": Shape(
        "The relay by itself",
        "envelopes of 512 B",
        (*ENVELOPES, ("x echo", "by_echo")),
        "Per core: per second of the relay's processor time. The echo is a plain one of the same WebSocket library.",
    ),
    "idle sessions": Shape(
        "Idle sessions of a relay",
        "relay with",
        (
            ("KiB each", "kib_each"),
            ("MiB in all", "mib"),
            ("sign-ins/s", "signins_per_s"),
            ("processor %", "processor_percent"),
        ),
        "Resident memory of the relay process alone; the processor time is pings.",
    ),
    "throughput": Shape(
        "Throughput beside idle sessions",
        "rmb.2, envelopes of 512 B",
        (*ENVELOPES, ("x few", "by_few")),
        "Two clients send and take; all others are silent.",
    ),
    "federation": Shape(
        "Across two relays",
        "requests",
        (
            *REQUESTS[:6],
            ("more ms", "p50_more_ms"),
            ("per s x one", "per_s_by_one"),
            ("processor x one", "cpu_by_one"),
            ("commands", "commands"),
        ),
        f"{PROCESSOR} Two relays are four stores and six processes beside one machine's cores.",
    ),
    "large": Shape(
        "While a payload of 16 MiB crosses",
        "small messages",
        (
            ("latency before, ms", "quiet_latency_ms"),
            ("latency then, ms", "latency_ms"),
            ("held up, ms", "held_up_ms"),
            ("gap before, ms", "quiet_gap_ms"),
            ("gap then, ms", "gap_ms"),
            ("the large one, ms", "large_ms"),
        ),
        "The longest of each. Gap: between two answers. The large one's own conversation waits, because order is kept.",
    ),
    "bridges": Shape(
        "From one NATS server to another",
        "messages of 500 B",
        (("per s", "per_s"), ("p50 of a live one, ms", "p50_ms")),
        "Published until stored in the other server's stream. A leaf node signs nothing and needs a direct connection.",
    ),
    "objects": Shape(
        "From one S3 server to another",
        "objects",
        (("s", "took_s"), ("plain copy, s", "plain_s"), ("x plain copy", "by_plain"), ("MiB", "peak_mib")),
        "By two bridges over a direct link, and by boto3 with as many requests open. MiB: of the larger bridge. The "
        "large object is hashed before, the small ones on the way; their sidecars follow later.",
    ),
    "sealing": Shape(
        "Sealing and opening",
        "one message",
        [(f"{step} {number} µs", f"{step}_{number}_us") for step in ("seal", "open") for number in (1, 2)],
        "Processor time in formats 1 and 2, with sr25519, from an envelope to its bytes and back.",
    ),
    "order": Shape(
        "One order at three sites",
        "messages of 200 B",
        (("per s", "per_s"), ("p50 of a single one, ms", "p50_ms")),
        "Handed in at all three, confirmed, and read at all three. Three px members over QUIC, every vote synced.",
    ),
    "px": Shape(
        "One order on three members",
        "messages of 200 B",
        (("per s", "per_s"), ("p50, ms", "p50_ms"), ("processor µs", "cpu_us")),
        "Handed in at all three, a lone one at the leader; every vote is synced. µs: of all three servers. JetStream "
        "has three replicas and `sync_interval: always`, without TLS. The skeleton only copies and syncs, over QUIC. "
        "The pause is 20 ms.",
    ),
    "px: follower": Shape("160 open at two members", "the third is", (("per s", "per_s"), ("p50, ms", "p50_ms"))),
    "px: idle": Shape("An idle leader", "program", (("% of a core", "percent"), ("MiB", "mib"))),
    "px: leader": Shape(
        "A leader that ends",
        "by",
        (("times", "times"), ("p50, ms", "p50_ms"), ("p99, ms", "p99_ms"), ("longest, ms", "max_ms")),
        "The longest wait of a client at another member.",
    ),
    "px: history": Shape(
        "A member that was away",
        "it lacks",
        (
            ("MB/s", "alone_mb_s"),
            ("beside 160 open", "mb_s"),
            ("their rate x before", "by_before"),
            ("start, s", "start_s"),
        ),
        "Before: a second cluster with three members that are well, a moment earlier. "
        "Start: with all that history on its disk.",
    ),
    "topics": Shape(
        "One topic among ten gateways",
        "messages of 500 B",
        (
            ("deliveries per s", "per_s"),
            ("µs each", "cpu_us"),
            ("x one request", "by_request"),
            ("redundancy", "redundancy"),
            ("a lone one, ms", "lone_ms"),
        ),
        "µs: processor time of all gateways, stores and the relay. Redundancy: payloads too many for each that was "
        "needed. A lone one: until the last gateway has it.",
    ),
    "objects: hashing": Shape(
        "Hashing an object in S3",
        "objects",
        (("MiB/s", "hash_mib_s"), ("x encode, piped from S3", "by_piped"), ("x encode of a local file", "by_file")),
        "Beside `rmb-peer bao encode` on one thread, less the time of its start.",
    ),
    "objects: messages": Shape(
        "A live message beside a transfer, p50 in ms",
        "objects",
        (("none", "quiet_ms"), ("beside it", "busy_ms"), ("the transfer meanwhile, MiB/s", "busy_mib_s")),
        "Over the same bridges and link. This is a second transfer, which gives way; the one above had no messages.",
    ),
    "failover": Shape(
        "A relay that fails",
        "the relay is",
        (("longest gap before, ms", "gap_before_ms"), ("at and after it, ms", "gap_ms")),
        "Between two answers, all requests answered once.",
    ),
    "curve: sessions": Shape(
        "Cost against sessions", "envelopes of 512 B", (("relay µs", "relay_us"), ("Valkeys µs", "valkeys_us"))
    ),
    "curve: mailbox": Shape(
        "Cost against what waits in a mailbox",
        "envelopes of 512 B",
        (
            ("stored: relay µs", "relay_us"),
            ("Valkey µs", "valkeys_us"),
            ("fetched: relay µs", "fetched_relay_us"),
            ("Valkey µs", "fetched_valkeys_us"),
        ),
    ),
    "curve: list": Shape("Cost against what waits in the local list", "requests of 100 B", ON_CURVE, PROCESSOR),
    "curve: payload": Shape("Cost against the size of the payload", "16 in flight", ON_CURVE, PROCESSOR),
    "wan: stream": Shape(
        "A NATS stream across a link",
        "JSON of 512 B",
        (
            ("sent", "messages"),
            *(
                column
                for head, figure in (
                    ("arrived", "arrived"),
                    ("per s", "per_s"),
                    ("wire B each", "wire_bytes_each"),
                    ("live p50 ms", "live_p50_ms"),
                )
                for column in ((head, f"bridge_{figure}"), ("leaf", f"leaf_{figure}"))
            ),
        ),
        f"By two bridges; each `leaf` is the same figure for a NATS leaf node with a stream source. {WAN}",
        may_lack=True,
    ),
    "wan: objects": Shape(
        "One object across a link",
        "random bytes",
        (
            ("MB", "mb"),
            ("s", "bridge_s"),
            ("boto3, s", "boto3_s"),
            ("wire x size", "wire_by_size"),
            ("1 % changed: s", "changed_s"),
            ("wire x size", "changed_wire_by_size"),
        ),
        f"By two bridges, through the relay or over a direct link, and by a download with boto3. {WAN}",
        may_lack=True,
    ),
    "wan: topic": Shape(
        "A burst on a topic across a link",
        "JSON of 512 B",
        (
            ("sent", "messages"),
            ("arrived", "arrived"),
            ("reported missed", "missed"),
            ("s", "burst_s"),
            ("raw, s", "raw_s"),
            ("wire B each", "wire_bytes_each"),
        ),
        f"{RAW} {WAN}",
        may_lack=True,
    ),
    "wan: px": Shape(
        "A burst through px across a link",
        "JSON of 512 B",
        (
            ("sent", "messages"),
            ("s", "burst_s"),
            ("raw, s", "raw_s"),
            ("a single one, ms", "lone_ms"),
            ("first after the kill, s", "after_kill_s"),
        ),
        f"One of three members is killed, so every vote crosses the link. {RAW} {WAN}",
        may_lack=True,
    ),
    "wan: requests": Shape(
        "Requests across a link",
        "requests",
        (
            ("single, ms", "lone_ms"),
            ("wire B", "lone_wire_bytes"),
            ("batch, s", "batch_s"),
            ("TCP, s", "batch_tcp_s"),
            ("large, MB", "large_mb"),
            ("up, s", "large_up_s"),
            ("down, s", "large_down_s"),
            ("raw, s", "large_raw_s"),
            ("small behind it, s", "small_behind_large_s"),
        ),
        f"Batch: requests of 64 KiB, beside the same bytes over plain TCP. Up: towards the relay. {RAW} {WAN}",
        may_lack=True,
    ),
    "wan: outage": Shape(
        "An idle gateway, and a link that fails",
        "gateway",
        (
            ("idle, MB a month", "idle_mb_per_month"),
            ("after an outage, s", "after_outage_s"),
            ("after a new address, s", "after_new_address_s"),
        ),
        f"The time of the first request after a minute without packets, and after the site's address changed. {WAN}",
        may_lack=True,
    ),
}


def tables(result: Result) -> list[Table]:
    """A table for each group of which there are cases."""
    return [
        Table(
            shape.title,
            (shape.first, *(head for head, _ in shape.columns)),
            [row for entry in result.group(group) for row in (_row(shape, entry), *_ratio_rows(shape, entry))],
            shape.note,
        )
        for group, shape in SHAPES.items()
        if result.group(group)
    ]


def _row(shape: Shape, entry: Entry) -> tuple[str, ...]:
    cells = (
        UNFINISHED if shape.may_lack and figure not in entry.figures else _cell(figure, entry.figures[figure])
        for _, figure in shape.columns
    )
    return (entry.name, *cells)


def _ratio_rows(shape: Shape, entry: Entry) -> list[tuple[str, ...]]:
    ratios = [entry.figures.get(f"{figure}_ratio") for _, figure in shape.columns]
    return [("  x baseline", *(UNFINISHED if one is None else number(one) for one in ratios))] if any(ratios) else []


def _cell(figure: str, value: float) -> str:
    return f"{value:.0f}" if figure == "times" else number(value)


def number(value: float) -> str:
    """Three digits at least."""
    return f"{value:,.0f}" if abs(value) >= 100 else f"{value:.1f}" if abs(value) >= 10 else f"{value:.2f}"


def duration(seconds: float) -> str:
    """A time for people."""
    return f"{seconds:.0f} s" if seconds < 100 else f"{seconds / 60:.0f} minutes"


def heading(result: Result, *, packages: bool = True) -> str:
    """Machine, command and date, in a paragraph."""
    about = result.machine
    known = ("processor", "cores", "system", "python")
    versions = "".join(f", {name} {version}" for name, version in about.items() if packages and name not in known)
    rounds = "One round" if result.rounds == 1 else f"Medians of {result.rounds} alternating rounds"
    return (
        f"{result.began}; {about['processor']}, {about['cores']} cores, {about['system']}, Python {about['python']}"
        f"{versions}. {rounds}, {result.seconds:g} s for each run of "
        f"requests; {duration(result.took_s)} in all; load {result.load_before:.2f} before."
    )
