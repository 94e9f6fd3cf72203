"""Programs that were written against earlier names of modules, functions and classes keep working."""

import hashlib
import importlib
import inspect
import subprocess
import sys
import warnings
from importlib.resources import files
from pathlib import Path
from pkgutil import resolve_name

import pytest

import rmb_peer.queues.keys
from rmb_peer.gateway.configuration.config import GatewayConfig
from tests.support.signatures import accepts, attributes, members, parameters

EARLIER = Path(__file__).with_name("public_names.txt")
"""The modules of the releases 74f9a51, f54d72c and 963c9577, each with its names that have no underscore. Frozen.

`.name` is a member of the class before it. Parameters are written as by `signatures.text_of`. A name is repeated if its
parameters differ between the releases.
"""

CHANGED = Path(__file__).with_name("changed_names.txt")
"""The entries of `EARLIER` that do not hold, in the same form, under their reasons. Entries may only be removed."""

GONE = {
    "What only the relay itself can make, out of its own connections, or read from them": """
        relay.acknowledged.AcknowledgedConnection relay.attended.Attended relay.signed_in.SignedIn
        relay.federation.link_serving.RelayConnection relay.federation.link_opening.Links
        relay.federation.post_speaker.beginning_of relay.federation.outbound.Counts
        relay.federation.outbound.HealthTable relay.federation.redis_outbox.close
    """,
    "What only the gateway itself can make, out of its own queues": """
        rmb_peer.downstream.Downstream rmb_peer.local.waiting_moves.Moved rmb_peer.local.waiting_moves.WaitingMoves
        rmb_peer.transport.hedging.Budget rmb_peer.transport.hedging.EndingTimes
    """,
    "Descriptions of a parameter that had one class; any object will do": """
        relay.acknowledged_intake.Came relay.acknowledged_intake.Client relay.federation.sender.Observer
        relay.handover.Depot relay.janitor.Watches relay.telling.ForwardsEnvelopes
        rmb_peer.transport.relay_link.ParcelSource
    """,
    "Queues and mailboxes in memory for tests of this project; no program could be told to use them": """
        relay.memory_mailboxes.MemoryMailboxes rmb_peer.local.memory_queues.MemoryQueues
    """,
    "Wrote one WebAssembly module, which is a file now: it knew the instructions of that one": """
        rmb_peer.protocol.bao.engines.wasm_binary.Function rmb_peer.protocol.bao.engines.wasm_binary.module
        rmb_peer.protocol.bao.engines.wasm_binary.signed
    """,
    "Faults of another program, for comparisons in simulations": "rmb_peer.protocol.gossip.config.Fixes",
    "Parts of the commands `rmb-peer bao` and `rmb-peer twin`, about their own flags": """
        rmb_peer.commands.bao_common.Outcome rmb_peer.commands.bao_common.open_store
        rmb_peer.commands.twin_common.default_relay
    """,
    "Type variables, aliases and constants of the first release, for code that was replaced": """
        relay.attended.Entry relay.attended.Spawn relay.commands.federation.ANSWER_S_MAX
        relay.federation.link_intake.NO_TWIN relay.federation.link_opening.SignLink relay.http_refusal.SERVER
        relay.lasting.State relay.occupancy.Who relay.presence_script.TELL relay.routing.Ticket relay.settings.Origin
        relay.store.Item relay.store.Result rmb_peer.commands.twin.LOOK_UP_S_MAX rmb_peer.local.redis_queues.T
        rmb_peer.protocol.bao.engines.wasm_binary.I32 rmb_peer.protocol.bao.engines.wasm_binary.I64
        rmb_peer.protocol.bao.engines.wasm_binary.V128
    """,
}
"""What is not there any more, and why no program can have used it."""


def found(module: str, name: str) -> bool:
    try:
        return hasattr(importlib.import_module(module), name)
    except ModuleNotFoundError:
        return False


def entries(path):
    """Yield the module, name, member (or "") and parameters (or "") of each entry in a file like `EARLIER`."""
    for line in path.read_text(encoding="utf-8").splitlines():
        module, *words = line.partition("#")[0].split() or [""]
        name = ""
        for word in words:
            dotted, bracket, rest = word.partition("(")
            first, _, member = dotted.partition(".")
            name = first or name
            yield module, name, member, bracket + rest


def holds(module, name, member, earlier):
    thing = owner = getattr(importlib.import_module(module), name)
    if member:
        if not hasattr(owner, member):
            return not earlier and (member in members(owner) or member in attributes(owner))
        thing = getattr(owner, member)
    if not earlier:
        return True
    today = parameters(thing, owner, member) if member else parameters(thing)
    return today is not None and accepts(today, earlier)


@pytest.mark.smoke
@pytest.mark.filterwarnings("ignore::DeprecationWarning")
def test_every_released_name_is_there_and_takes_its_arguments():
    """Give a moved or renamed name a line in `rmb_peer/runtime/former_names.txt`.

    A new collaborator is required. Its default goes into an adapter in `former/`, which gets the released name.
    """
    gone = {name for names in GONE.values() for name in names.split()}
    released, changed = set(entries(EARLIER)), set(entries(CHANGED))
    missing = {f"{module}.{name}" for module, name in {entry[:2] for entry in released} if not found(module, name)}
    assert sorted(missing - gone) == []
    assert sorted(gone - missing) == [], "these exist, so they need no excuse"
    broken = {entry for entry in released if f"{entry[0]}.{entry[1]}" not in gone and not holds(*entry)}
    assert sorted(broken - changed) == []
    assert sorted(changed - broken) == [], f"these hold: remove them from {CHANGED.name}"


def test_the_released_names_are_frozen():
    """Later names are internal, unless docs/reference/python-api.md lists them."""
    assert hashlib.sha256(EARLIER.read_bytes()).hexdigest()[:16] == "947971d52c66f748"


@pytest.mark.parametrize(
    ("earlier", "today", "expected"),
    [
        ("(a,b=)", lambda a, b=1, c=2, *, d=3: 0, True),
        ("(a,*,b)", lambda a, b=1: 0, True),
        ("(a,/)", lambda b: 0, True),
        ("(a,b)", lambda *values, **named: 0, True),
        ("(a,b)", lambda b, a: 0, False),
        ("(a,b=)", lambda a, c=1, b=1: 0, False),
        ("(a,b=)", lambda a, b: 0, False),
        ("(a,b=)", lambda a, *, b=1: 0, False),
        ("(a)", lambda a, /: 0, False),
        ("(a)", lambda a, *, b: 0, False),
        ("(a,*,b=)", lambda a: 0, False),
        ("(*a)", lambda a=1: 0, False),
        ("(**a)", lambda *a: 0, False),
    ],
)
def test_a_change_that_breaks_a_call_is_noticed(earlier, today, expected):
    assert accepts(list(inspect.signature(today).parameters.values()), earlier) is expected


@pytest.mark.slow
def test_every_line_leads_somewhere() -> None:
    """What moves again takes its line along."""
    lines = files("rmb_peer.runtime").joinpath("former_names.txt").read_text(encoding="utf-8").splitlines()
    for place in {line.split()[1] for line in lines}:
        assert resolve_name(place) is not None, place


@pytest.mark.filterwarnings("ignore::DeprecationWarning")
def test_every_former_name_can_be_imported() -> None:
    """A line has no effect on a module that still exists unless that calls `keep_former_names`."""
    lines = files("rmb_peer.runtime").joinpath("former_names.txt").read_text(encoding="utf-8").splitlines()
    names = [line.split()[0].split(":") for line in lines]
    assert [name for name in names if len(name) == 2 and not found(*name)] == []


def test_a_module_that_moved() -> None:
    """It is what it was, and the warning names the new place."""
    sys.modules.pop("rmb_peer.local.keys", None)
    with warnings.catch_warnings(record=True) as warned:
        warnings.simplefilter("always")
        module = importlib.import_module("rmb_peer.local.keys")
    assert str(warned[-1].message) == "rmb_peer.local.keys is rmb_peer.queues.keys now"
    assert warned[-1].category is DeprecationWarning
    assert module.command_list is rmb_peer.queues.keys.command_list
    assert "command_list" in dir(module)


def test_a_package_in_place_of_a_module() -> None:
    """Names that went deeper are found from outside, in either way of writing it."""
    import relay.store
    from relay.store.client import connect

    text = r"^relay\.store\.connect is relay\.store\.client\.connect now$"
    with pytest.warns(DeprecationWarning, match=text) as warned:
        assert relay.store.connect is connect  # type: ignore[attr-defined]
    assert warned[0].filename == __file__
    with pytest.raises(AttributeError, match="no attribute 'nothing'"):
        _ = relay.store.nothing  # type: ignore[attr-defined]


def run(*words: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, *words], stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=60, check=False
    )


@pytest.mark.slow
def test_from_outside() -> None:
    """A program says `import *`, `from` and `as`; what never was is still not there."""
    program = (
        "from relay.ends import *\n"
        "from rmb_peer import logs\n"
        "import rmb_peer.protocol.bao.hashing as hashing\n"
        "import rmb_peer.bao.core.hashing, rmb_peer.runtime.logs, relay.connections.ends\n"
        "assert End is relay.connections.ends.End and logs.event is rmb_peer.runtime.logs.event\n"
        "assert hashing.subtree_cv is rmb_peer.bao.core.hashing.subtree_cv\n"
        "try:\n    import rmb_peer.nothing\nexcept ModuleNotFoundError as error:\n    print(error)\n"
    )
    ended = run("-c", program)
    assert ended.stdout == "No module named 'rmb_peer.nothing'\n"
    assert ended.stderr.splitlines()[0] == "<string>:1: DeprecationWarning: relay.ends is relay.connections.ends now"


@pytest.mark.slow
def test_a_module_that_is_run() -> None:
    """`python -m` takes former names, too."""
    ended = run("-m", "rmb_peer.workers.worker")
    today = run("-m", "rmb_peer.endpoint.workers.worker")
    assert (ended.returncode, ended.stdout) == (today.returncode, today.stdout)
    assert ended.stderr.splitlines()[-1:] == today.stderr.splitlines()[-1:]


def test_nothing_is_loaded_before_it_is_needed() -> None:
    """`import rmb_peer` stays as quick as it was."""
    ended = run("-c", "import rmb_peer, sys; print([name for name in sys.modules if name.startswith('rmb_peer')])")
    assert ended.stdout == "['rmb_peer']\n"


@pytest.mark.filterwarnings("ignore::DeprecationWarning")
@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("relay.delivery.redis_presence:CHECK_ALONE_S", 3600),
        ("rmb_peer.bridges.objects.change_feed:PATIENCE_S", 20),
        ("rmb_peer.commands.join:REDIS_PORT", 6379),
        ("rmb_peer.gossip.arrivals:WAITING_MAX", 100_000),
        ("rmb_peer.bridges.serving:HeldStream.first", 0),
    ],
)
def test_constants_keep_their_values(name, value):
    assert resolve_name(name) == value


@pytest.mark.filterwarnings("ignore::DeprecationWarning")
def test_a_parameter_keeps_its_name():
    assert list(inspect.signature(resolve_name("rmb_peer.px.local:Operated.operate")).parameters)[1] == "question"


COMMON = "relay relay_ticket_file registry substrate no_update overwrite_relays"
RULES = """
    mnemonic_file message_bytes_max allow deny group waiting_bytes_max sender_share keep_overdue known_commands_only
    sealed_only any_schema topic_peers order order_groups topic_members topic_ticket_file direct_listen iroh_relay http
    status_token_file journal_bytes journal_age dead_bytes dead_age workers debug log_format least_format most_format
"""
POSITIONS = {
    "74f9a51": f"{COMMON} mnemonic_file message_bytes_max http journal_bytes journal_age workers debug log_format",
    "f54d72c": f"redis_bytes_max {COMMON} {RULES}",
    "963c9577": f"""
        redis_bytes_max {COMMON} metered {RULES} legacy_twins compression relay_pin ca_file name names redis_fsync
        durable_bytes_max durable_share standby redis_replicas
    """,
}


@pytest.mark.parametrize("release", POSITIONS)
def test_positional_gateway_settings_reach_their_fields(release):
    names = ["key_type", "redis", "data", *POSITIONS[release].split()]
    typed = {"relay": ("ws://a",), "metered": True, "redis_bytes_max": 5, "mnemonic_file": Path("me")}
    for count in range(len(names) + 1):
        values = {name: typed.get(name, name) for name in names[:count]}
        assert GatewayConfig(*values.values()) == GatewayConfig(**values)
