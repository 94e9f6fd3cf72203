"""The direction of imports, read from the source with `ast`.

Two rules do most of the work: a folder called `core`, and `rmb_peer/protocol/`, does no I/O; and a room imports only
rooms below its own (`LAYERS`). Imports inside functions, behind `TYPE_CHECKING` and through `import_module("…")` count
like any other. When an arrow turns, the failure says in words which file, which line, and which rule. The second half
of this file tries every rule on invented offenders, so that none of them can fall asleep.
"""

import ast
import re
import sys
from collections import Counter, defaultdict
from collections.abc import Iterator
from functools import cache
from graphlib import CycleError, TopologicalSorter
from pathlib import Path

import pytest

from tests.support.error_wording import searches

ROOT = Path(__file__).parents[1]
PACKAGES = ("rmb_peer", "relay")

PROTOCOL = "rmb_peer.protocol"
SHARED = (
    "rmb_peer.transport",
    "rmb_peer.registry",
    "rmb_peer.embedded",
    "rmb_peer.px",
    "rmb_peer.store",
    "rmb_peer.monitoring",
    "rmb_peer.runtime",
)
VERSION = "rmb_peer.__version__"  # what both programs call themselves towards others
RELAY_MAY_USE = (PROTOCOL, *SHARED, VERSION)
APPS = ("rmb_peer.gateway.site_store", "relay.app")
BRIDGES = "rmb_peer.bridges"
WAYS = (f"{BRIDGES}.nats", f"{BRIDGES}.s3")  # each knows its own kind of server, and nothing of the other

LAYERS = {
    "rmb_peer": """
        __main__
        cli
        testing
        commands
        gateway remaphore http
        connections apps folders inspection
        order durable streaming
        px
        bridges gossip sdk
        direct
        endpoint
        transport registry monitoring bao
        queues embedded
        store
        runtime
        protocol
    """,
    "relay": """
        __main__
        cli
        commands
        processes
        app
        limit_reload redis_setup delivery_setup http_setup federation_setup signin_setup network_start
        network own_keys
        registry
        settings
        http
        entrance
        connections
        routing
        federation.inbound
        federation.outbound
        delivery federation
        monitoring limits
        mailboxes signin
        directory
        store
        routing_rules log_lines start_failed throttling limits.client_address
    """,
}
"""The rooms of each program, the highest first. A room imports only lower ones, and no neighbour."""

# The name of a module (`redis_queues`) or class (`MemoryMailboxes`) says that it is one way to keep queues, mailboxes.
CONCRETE = re.compile(
    r"(.*\.)?((redis|valkey|memory|sqlite|file)_(queue|mailbox|journal)\w*"
    r"|(Redis|Valkey|Memory|Sqlite|File)\w*(Queue|Mailbox|Journal)\w*)(\..*)?"
)

CORE_MAY_USE = (
    *("google.protobuf", "blake3", "cryptography", "nacl", "sr25519", "mnemonic", "orjson"),
    *("numba", "backports", "compression"),
)
CORE_MUST_NOT_USE = {
    "the network": "asyncio http select selectors smtplib socket socketserver ssl urllib.request wsgiref xmlrpc",
    "a clock": "time datetime sched",
    "a random source": "random secrets uuid",
    "files": "fcntl fileinput glob io mmap pathlib shelve shutil sqlite3 tempfile",
    "the environment or other processes": "multiprocessing os platform signal subprocess sys",
    "threads": "concurrent queue threading",
    "a log": "logging syslog warnings",
}
CORE_BUILDS_ON = {"rmb_peer.connections.core": ("rmb_peer.streaming.core",)}  # which does no I/O either
CORE_MUST_NOT_CALL = ("open", "print", "input", "breakpoint", "exec", "eval")

# Modules that import by a computed name, and what that name begins with.
COMPUTED_IMPORTS = {
    "rmb_peer.cli": "rmb_peer.commands.",
    "rmb_peer.commands.completion": "rmb_peer.commands.",
    "rmb_peer.sdk": "rmb_peer.sdk.",
    "relay.cli": "relay.commands.",
}

CLASSIFIERS = (
    "rmb_peer.protocol.causes",
    "rmb_peer.registry.tfchain.refusals",
    "rmb_peer.runtime.nats_causes",
    "rmb_peer.runtime.status_causes",
    "rmb_peer.store.advice",
    "rmb_peer.store.errors",
    "rmb_peer.transport.close_reasons",
    "relay.federation.outbound.post_responses",
)
"""The modules that turn the text of an error into a cause. The others decide by that cause, or by a class or code."""

SINGLE_SEARCHES = {
    "rmb_peer.bridges.objects.subscriber_db": "",  # the condition of an index in users' databases
    "rmb_peer.bridges.s3.store": "_upload",  # S3 servers share no code for a missing checksum
    "rmb_peer.protocol.forgery": "make_safe_to_sign",  # about the signed bytes, not their meaning
    "rmb_peer.runtime.logs": "_is_about_an_ended_connection",  # asyncio's log records
    "relay.network.peer_state": "is_displaced",  # a stored text
    "relay.network.peers.client": "request",  # only adds an explanation
}
"""Modules that may have one search, and its function."""


def searched_errors(module: str, tree: ast.Module) -> list[str]:
    """One sentence for every search in the text of an error that the module must leave to `CLASSIFIERS`."""
    found = [] if module in CLASSIFIERS else list(searches(tree))
    if [function for function, _ in found] == [SINGLE_SEARCHES.get(module)]:
        return []
    return [f"{module}, line {line}: searches the text of an error: decide by its cause" for _, line in found]


def below(name: str, *packages: str) -> bool:
    """Whether a dotted name is one of these packages or inside one."""
    return f"{name}.".startswith(_prefixes(packages))


@cache
def _prefixes(packages: tuple[str, ...]) -> tuple[str, ...]:
    return tuple(f"{package}." for package in packages)


def imports_and_calls(tree: ast.Module) -> list[ast.AST]:
    """The nodes that the rules are about. Faster than `ast.walk`."""
    nodes = [tree]
    for node in nodes:
        for value in vars(node).values():
            if type(value) is list:
                nodes += [item for item in value if isinstance(item, ast.AST)]
            elif isinstance(value, ast.AST) and type(value) not in (ast.Name, ast.Constant, ast.Load):
                nodes.append(value)
    return [node for node in nodes if type(node) in (ast.Import, ast.ImportFrom, ast.Call)]


def imports(module: str, nodes: list[ast.AST], is_package: bool) -> Iterator[tuple[int, str]]:
    """Line and full dotted name of everything that a module imports, wherever in it."""
    for node in nodes:
        match node:
            case ast.Import(names=names):
                yield from ((node.lineno, alias.name) for alias in names)
            case ast.ImportFrom(module=target, names=names, level=level):
                parts = module.split(".") if is_package else module.split(".")[:-1]
                base = parts[: len(parts) - level + 1] if level else []
                prefix = ".".join([*base, *([target] if target else [])])
                yield from ((node.lineno, f"{prefix}.{alias.name}") for alias in names)
            case ast.Call(func=ast.Name(id=called) | ast.Attribute(attr=called), args=[name, *_]) if called in (
                "import_module",
                "__import__",
            ):
                yield node.lineno, _computed(name)


def _computed(name: ast.expr) -> str:
    """The name that is imported by a call, as far as the source tells; `?` where it does not."""
    match name:
        case ast.Constant(value=str(text)):
            return text
        case ast.JoinedStr(values=[ast.Constant(value=str(start)), *_]):
            return f"{start}?"
        case _:
            return "?"


def core_of(module: str) -> str | None:
    """The core that a module belongs to: `rmb_peer.protocol`, or the next folder above it that is called `core`."""
    parts = module.split(".")
    if "core" in parts:
        return ".".join(parts[: parts.index("core") + 1])
    return PROTOCOL if below(module, PROTOCOL) else None


@cache
def layer_of(name: str) -> tuple[str, int] | None:
    """Room and layer of a module, 0 the highest; nothing for the packages themselves and for rooms that have none."""
    package, _, rest = name.partition(".")
    rooms = [(room, layer) for layer, line in enumerate(LAYERS[package].split("\n")) for room in line.split()]
    found = [(f"{package}.{room}", layer) for room, layer in rooms if below(rest, room)]
    return max(found, key=lambda pair: len(pair[0]), default=None)


def turned_arrows(module: str, tree: ast.Module, is_package: bool = False) -> list[str]:
    """One sentence for every import of a module that points the wrong way."""
    sentences, nodes = [], imports_and_calls(tree)
    for line, target in imports(module, nodes, is_package):
        sentences += [f"{module}, line {line}: {wrong}" for wrong in _wrong(module, target)]
    if core_of(module):
        for node in nodes:
            if isinstance(node, ast.Call) and isinstance(node.func, ast.Name) and node.func.id in CORE_MUST_NOT_CALL:
                sentences.append(f"{module}, line {node.lineno}: the core calls {node.func.id}(), and it does no I/O")
    return sentences


def _wrong(module: str, target: str) -> Iterator[str]:
    ours = below(target, *PACKAGES)
    if "?" in target and not target.startswith(COMPUTED_IMPORTS.get(module, "\0")):
        yield f"imports by a computed name ({target}): nobody can see which way it points"
        return
    core = core_of(module)
    if core and not below(target, core, *CORE_BUILDS_ON.get(core, ())):
        yield from _wrong_in_core(target)
    elif below(module, *SHARED) and below(target, "rmb_peer") and not below(target, *RELAY_MAY_USE):
        yield f"imports {target}: what both programs share imports of this package only the core and each other"
    elif ours and module.split(".")[0] == target.split(".")[0]:
        yield from _wrong_layer(module, target)
    if below(module, "rmb_peer") and below(target, "relay"):
        yield f"imports {target}: the gateway never imports the relay"
    if below(module, "relay") and below(target, "rmb_peer") and not below(target, *RELAY_MAY_USE):
        yield f"imports {target}: of the gateway's package the relay imports only {', '.join(RELAY_MAY_USE)}"
    if ours and CONCRETE.fullmatch(target) and not below(module, *APPS):
        yield f"imports {target}: only {' and '.join(APPS)} know concrete queues and mailboxes; take it as an argument"
    for way in WAYS:
        if below(module, *WAYS) and not below(module, way) and below(target, way):
            yield f"imports {target}: bridges to different servers never import each other"


def _wrong_layer(module: str, target: str) -> Iterator[str]:
    here, there = layer_of(module), layer_of(target)
    if here and there and here[0] != there[0] and here[1] >= there[1]:
        yield f"imports {target}: {here[0]} imports only rooms below it, and {there[0]} is none (LAYERS)"


def _wrong_in_core(target: str) -> Iterator[str]:
    for what, names in CORE_MUST_NOT_USE.items():
        if below(target, *names.split()):
            yield f"imports {target}: the core does not touch {what}; it comes in as an argument"
            return
    if below(target, PROTOCOL):
        return
    if below(target, *PACKAGES):
        yield f"imports {target}: the core imports nothing else of ours"
    elif target.split(".")[0] not in sys.stdlib_module_names and not below(target, *CORE_MAY_USE):
        yield f"imports {target}: besides the standard library the core uses only {', '.join(CORE_MAY_USE)}"


def circle(sources: dict[str, str]) -> list[str]:
    """Files or packages that import each other in a circle, given the source by path. A package counts as a whole."""
    files = {module_name(ROOT / path): path.removesuffix(".py").split("/") for path in sources}
    graph = defaultdict(set)
    for (module, here), source in zip(files.items(), sources.values(), strict=True):
        for _, target in imports(module, imports_and_calls(ast.parse(source)), here[-1] == "__init__"):
            there = files.get(target) or files.get(target.rpartition(".")[0])
            if there and there != here:
                depth = next(n for n in range(1, len(here) + 1) if here[:n] != there[:n])
                graph["/".join(there[:depth])].add("/".join(here[:depth]))
    try:
        TopologicalSorter(graph).prepare()
    except CycleError as error:
        return error.args[1]
    return []


# --- the real source --------------------------------------------------------------------------------------------------

FILES = sorted(path for package in PACKAGES for path in (ROOT / package).rglob("*.py"))


def module_name(path: Path) -> str:
    parts = path.relative_to(ROOT).with_suffix("").parts
    return ".".join(parts[:-1] if parts[-1] == "__init__" else parts)


@pytest.fixture(scope="module")
def faults() -> dict[str, list[str]]:
    """The violations in all modules, each of which is parsed once."""
    found = {"imports": [], "docstrings": [], "wording": []}
    for path in FILES:
        tree = ast.parse(path.read_text(encoding="utf-8"))
        found["imports"] += turned_arrows(module_name(path), tree, path.name == "__init__.py")
        found["wording"] += searched_errors(module_name(path), tree)
        if "_pb2" not in path.name and not (ast.get_docstring(tree) or "").strip():
            found["docstrings"].append(f"{path} has no docstring")
    return found


def test_imports_point_the_right_way(faults: dict[str, list[str]]) -> None:
    """No import turns an arrow."""
    assert not faults["imports"], "\n" + "\n".join(faults["imports"])


def test_nothing_decides_by_the_wording_of_an_error(faults: dict[str, list[str]]) -> None:
    assert not faults["wording"], "\n" + "\n".join(faults["wording"])


def test_the_relay_has_no_circle_of_imports() -> None:
    paths = [path for path in FILES if path.is_relative_to(ROOT / "relay")]
    found = circle({path.relative_to(ROOT).as_posix(): path.read_text(encoding="utf-8") for path in paths})
    assert not found, " imports ".join(found)


@pytest.mark.smoke
def test_no_modules_import_each_other_in_a_circle() -> None:
    paths = {module_name(path): path for path in FILES}
    graph = {}
    for module, path in paths.items():
        nodes = imports_and_calls(ast.parse(path.read_text(encoding="utf-8")))
        targets = (target for _, target in imports(module, nodes, path.name == "__init__.py"))
        graph[module] = {target if target in paths else target.rpartition(".")[0] for target in targets} - {module}
    assert set(TopologicalSorter(graph).static_order()) >= set(paths)  # a `CycleError` names the circle


def test_every_module_says_what_it_is_for(faults: dict[str, list[str]]) -> None:
    """A module begins with a docstring; generated ones are excused."""
    assert not faults["docstrings"], "\n" + "\n".join(faults["docstrings"])


def test_every_module_of_the_protocol_has_its_tests() -> None:
    """tests/protocol mirrors rmb_peer/protocol, file for file."""
    modules = {path.stem for path in (ROOT / "rmb_peer" / "protocol").glob("*.py")} - {"__init__"}
    tests = {path.stem.removeprefix("test_") for path in (ROOT / "tests" / "protocol").glob("test_*.py")}
    assert modules - tests == set(), "modules of the protocol without tests of their own"
    assert tests - modules - {"pb"} == set(), "tests that belong to no module of the protocol"


def test_the_rules_are_about_rooms_that_exist() -> None:
    """A renamed room does not leave its rule behind without anything to hold."""
    present = {module_name(path) for path in FILES}
    named = {f"{package}.{room}" for package, text in LAYERS.items() for room in text.split()}
    assert named <= present
    assert {PROTOCOL, *SHARED, *APPS, *COMPUTED_IMPORTS, *CLASSIFIERS, *SINGLE_SEARCHES} <= present


def test_the_layers_hide_no_circle_of_packages() -> None:
    """With a part in a lower layer, a package could import one that imports it. The relay has its own test for that."""
    assert not [room for room in LAYERS["rmb_peer"].split() if "." in room]


def test_every_module_has_a_layer() -> None:
    """A module without a layer could import anything."""
    assert {name for name in map(module_name, FILES) if not layer_of(name)} == set(PACKAGES)


DIRECT_PARSERS = {
    "rmb_peer.protocol.bounded_parser": ["kind"],
    # What the program itself has written.
    "rmb_peer.durable.queues": ["Record"],
    "rmb_peer.durable.receiving.reports": ["Message"],
    "rmb_peer.durable.withdrawal": ["Record"],
    "rmb_peer.endpoint.sealing.format_pins": ["FormatPin"],
    "rmb_peer.inspection.sent_schedules": ["Record"],
    "rmb_peer.queues.records.backlog": ["Backlog"],
    # The journal, and parts of a message that has been counted.
    "rmb_peer.px.codec": ["kind"],
    # Types without a repeated field, and an envelope that the program has built.
    "rmb_peer.protocol.sealed.epochs": ["Epoch"],
    "rmb_peer.protocol.sealed.messages": ["Envelope"],
    "rmb_peer.protocol.sealed.prekeys": ["Prekey"],
}


def test_messages_of_other_parties_are_parsed_with_limits() -> None:
    """Everything but `DIRECT_PARSERS` uses a `BoundedParser`."""
    found = [
        f"{module_name(path)}: {name}"
        for path in FILES
        if "FromString" in (source := path.read_text(encoding="utf-8"))
        for name in re.findall(r"(\w*)\.(?:Parse|Merge)?FromString\b", source)
    ]
    allowed = [f"{module}: {name}" for module, names in DIRECT_PARSERS.items() for name in names]
    assert not Counter(found) - Counter(allowed), "parse these with rmb_peer.protocol.bounded_parser"


def placeholders(source: str) -> Iterator[str]:
    """Yield each public attribute that a constructor sets to a stand-in function, as `Class.attribute`."""
    classes = (node for node in ast.walk(ast.parse(source)) if isinstance(node, ast.ClassDef))
    constructors = [(one.name, part) for one in classes for part in one.body if getattr(part, "name", "") == "__init__"]
    for owner, constructor in constructors:
        passed = {node.arg for node in ast.walk(constructor.args) if isinstance(node, ast.arg)}
        for node in ast.walk(constructor):
            if not isinstance(node, ast.Assign | ast.AnnAssign):
                continue
            target = ast.unparse(node.targets[0] if isinstance(node, ast.Assign) else node.target)
            is_function = isinstance(node, ast.AnnAssign) and ast.unparse(node.annotation).startswith("Callable")
            is_fixed = isinstance(node.value, ast.Constant | ast.Name) and ast.unparse(node.value) not in passed
            if re.match(r"self\.[a-z]", target) and (isinstance(node.value, ast.Lambda) or (is_function and is_fixed)):
                yield owner + target.removeprefix("self")


PLACEHOLDERS = {
    "DurableQueue.on_added": "a circle: the sender reads the queues, which wake it",
    "Folder.on_recorded": "a subscription: the intake gets the folder before the sweeper, which it wakes, exists",
    "Folder.on_handled": "a subscription: the reports get the folder before the receiver of its files exists",
    "ServiceLists.on_pushed": "a subscription, which passes from the starting gateway's search to the running one's",
    "Tunnels.is_trusted": "each run of a gateway has new connections, which the tunnels outlive; it trusts nobody",
    "LiveGroups.on_change": "a subscription: a bridge gets its groups from settings that were read before it existed",
    "NameChanges.on_accept": "a subscription of the groups, which outlive each registry client",
    "Gate.owes_report": "a circle: the durable sender needs the endpoint; it denies",
    "Endpoint.sheds": "a circle: the unstored openings need the endpoint; it sheds nothing",
    "Keyring.is_unwanted": "it is restored before the endpoint, whose constructor connects it; it keeps each pin",
    "RelayTrust.recheck": "a circle: the registry client needs the trust; a rejected certificate stays rejected",
    "Link.allowance": "a circle: a partner's intake needs the link, which announces that intake's rate",
    "MailboxDelivery.notify": "a circle: the passing between processes needs the delivery",
    "ErrorReplies.forward": "a circle: the federation needs the error replies, which travel through it",
    "Admission.on_regrouped": "a subscription of each term's transport",
    "Links.told": "a subscription; without it, no frame of a direct link is read",
    "Topic.on_gap": "a subscription of the listed API; it logs a warning",
}
"""The attributes that other code connects after construction, with the reason. None gives access until then."""


def test_constructors_finish_their_objects() -> None:
    """Make a collaborator a required parameter. If two parts need each other, first build the state that they share."""
    found = [name for path in FILES for name in placeholders(path.read_text("utf-8"))]
    assert sorted(found) == sorted(PLACEHOLDERS)


@pytest.mark.parametrize(
    ("line", "is_found"),
    [
        ("self.ask = lambda: True", True),
        ("self.ask: Callable[[], bool] = bool", True),
        ("self.ask: Callable[[], bool] | None = None", True),
        ("self.ask: Callable[[], bool] = given", False),
        ("self.count: int = 0", False),
    ],
)
def test_a_placeholder_is_noticed(line: str, is_found: bool) -> None:
    assert list(placeholders(f"class A:\n def __init__(self, given):\n  {line}")) == ["A.ask"] * is_found


def test_nothing_is_loose_at_the_top() -> None:
    """A new file belongs in a package: docs/architecture.md says which."""
    assert {path.name for path in (ROOT / "rmb_peer").glob("*.*")} == {
        "__init__.py",
        "__main__.py",
        "cli.py",
        "py.typed",
    }


# --- the rules themselves ---------------------------------------------------------------------------------------------

OFFENDERS = {
    "core-asyncio": ("rmb_peer.protocol.x", "import asyncio", "does not touch the network"),
    "core-submodule": ("rmb_peer.protocol.x", "import os.path", "does not touch the environment"),
    "core-from": ("rmb_peer.protocol.x", "from time import time", "does not touch a clock"),
    "core-random": ("rmb_peer.gossip.core.x", "import secrets", "does not touch a random source"),
    "core-urllib": ("rmb_peer.protocol.x", "from urllib.request import urlopen", "does not touch the network"),
    "core-urllib-member": ("rmb_peer.protocol.x", "from urllib import request", "does not touch the network"),
    "core-files": ("rmb_peer.protocol.x", "import pathlib", "does not touch files"),
    "core-library": ("rmb_peer.protocol.x", "import redis", "besides the standard library"),
    "core-google": ("rmb_peer.protocol.x", "from google.cloud import storage", "besides the standard library"),
    "core-ours": ("rmb_peer.protocol.x", "from rmb_peer.runtime.logs import event", "nothing else of ours"),
    "core-version": ("rmb_peer.protocol.x", "from rmb_peer import __version__", "nothing else of ours"),
    "core-relative": ("rmb_peer.protocol.x", "from ..registry import base", "nothing else of ours"),
    "core-relative-package": ("rmb_peer.protocol", "from .. import logs", "nothing else of ours", True),
    "core-lazy": ("rmb_peer.protocol.x", "def f():\n    import socket", "line 2: imports socket"),
    "core-typing": ("rmb_peer.protocol.x", "if TYPE_CHECKING:\n    import ssl", "line 2: imports ssl"),
    "core-call": ("rmb_peer.protocol.x", "import_module('random')", "does not touch a random source"),
    "core-dunder": ("rmb_peer.protocol.x", "__import__('os')", "does not touch the environment"),
    "core-open": ("rmb_peer.protocol.x", "def f(p):\n    return open(p)", "calls open()"),
    "remaphore-asyncio": ("rmb_peer.remaphore.core.x", "import asyncio", "does not touch the network"),
    "remaphore-nats": ("rmb_peer.remaphore.core.x", "import nats.errors", "besides the standard library"),
    "remaphore-clock": ("rmb_peer.remaphore.core.x", "from time import time_ns", "does not touch a clock"),
    "remaphore-driver": ("rmb_peer.remaphore.core.x", "from rmb_peer.remaphore import links", "nothing else of ours"),
    "remaphore-core": ("rmb_peer.remaphore.core.x", "from rmb_peer.bao.core import x", "nothing else of ours"),
    "remaphore-open": ("rmb_peer.remaphore.core.x", "def f(p):\n    return open(p)", "calls open()"),
    "core-print": ("rmb_peer.protocol.x", "print('x')", "calls print()"),
    "transport-local": ("rmb_peer.transport.x", "from rmb_peer.queues import keys", "what both programs share"),
    "transport-root": ("rmb_peer.transport.x", "import rmb_peer", "what both programs share"),
    "registry-lazy": (
        "rmb_peer.registry.x",
        "def f():\n    from rmb_peer.gateway.app import run",
        "what both programs share",
    ),
    "registry-relay": ("rmb_peer.registry.x", "import relay.app", "the gateway never imports the relay"),
    "embedded-config": (
        "rmb_peer.embedded.x",
        "from rmb_peer.gateway.configuration.config import Config",
        "what both programs share",
    ),
    "logs-local": ("rmb_peer.runtime.logs", "import rmb_peer.queues.keys", "what both programs share"),
    "peer-relay": ("rmb_peer.commands.dev", "from relay.app import run", "the gateway never imports the relay"),
    "peer-relay-lazy": (
        "rmb_peer.commands.dev",
        "def f():\n    import relay",
        "line 2: imports relay: the gateway never",
    ),
    "peer-relay-name": ("rmb_peer.gateway.app", "import_module('relay.app')", "the gateway never imports the relay"),
    "relay-local": ("relay.routing_rules", "from rmb_peer.queues.keys import STATUS", "the relay imports only"),
    "relay-root": ("relay.app", "import rmb_peer", "the relay imports only"),
    "relay-member": ("relay.app", "from rmb_peer import app", "the relay imports only"),
    "relay-lazy": ("relay.cli", "def f():\n    from rmb_peer import cli", "line 2"),
    "concrete-peer": (
        "rmb_peer.gateway.sending.outbound",
        "from rmb_peer.queues.database.redis_queues import Q",
        "take it as an argument",
    ),
    "concrete-command": (
        "rmb_peer.commands.call",
        "from rmb_peer.queues.database import redis_queues",
        "take it as an argument",
    ),
    "layer-up": ("relay.mailboxes.x", "import relay.delivery.feed", "relay.delivery is none"),
    "layer-pair": ("rmb_peer.durable.resending.x", "import rmb_peer.inspection.health", "rmb_peer.inspection is none"),
    "layer-module": ("rmb_peer.endpoint.x", "from rmb_peer.durable import keys", "rmb_peer.durable is none"),
    "layer-partners": ("relay.network.partners.x", "import relay.app", "relay.app is none"),
    "layer-neighbour": ("rmb_peer.gateway.x", "from rmb_peer.remaphore import links", "rmb_peer.remaphore is none"),
    "layer-inner": ("relay.federation.outbound.x", "from relay.federation.inbound import gate", "inbound is none"),
    "concrete-relay": ("relay.http.x", "def f():\n    from relay.mailboxes.redis_mailboxes import M", "as an argument"),
    "concrete-class": ("relay.http.server", "from relay.mailboxes import RedisMailboxes", "take it as an argument"),
    "concrete-root": (
        "rmb_peer.gateway.receiving.inbound",
        "from rmb_peer.memory_queues import Q",
        "take it as an argument",
    ),
    "concrete-memory": ("relay.federation.outbox", "from ..memory_mailboxes import M", "take it as an argument"),
    "bridge-bridge": ("rmb_peer.bridges.s3.x", "from rmb_peer.bridges.nats import N", "never import each other"),
    "bridge-relative": ("rmb_peer.bridges.nats.x", "from ..s3 import parts", "never import each other"),
    "computed": ("relay.app", "import_module(name)", "nobody can see which way it points"),
    "computed-prefix": ("rmb_peer.cli", "import_module(f'relay.{name}')", "nobody can see which way it points"),
    "computed-elsewhere": ("relay.app", "import_module(f'rmb_peer.commands.{n}')", "nobody can see"),
}


@pytest.mark.parametrize("offender", OFFENDERS.values(), ids=OFFENDERS.keys())
def test_turned_arrows_are_noticed(offender: tuple[str, str, str] | tuple[str, str, str, bool]) -> None:
    """Each rule finds its offender, once, and says so in words."""
    module, source, words, *is_package = offender
    sentences = turned_arrows(module, ast.parse(source), bool(is_package))
    assert len(sentences) == 1, sentences
    assert words in sentences[0]
    assert sentences[0].startswith(f"{module}, line ")


@pytest.mark.parametrize(
    ("sources", "expected"),
    [
        ({"p/a.py": "import p.b", "p/b.py": "if TYPE_CHECKING:\n    from p.a import A"}, "p/a p/b"),
        ({"a.py": "import b", "b.py": "import c", "c.py": "def f():\n    import a"}, "a b c"),
        ({"p/a.py": "", "p/sub/b.py": "from q import c", "q/c.py": "import p.a"}, "p q"),
        ({"p/__init__.py": "from . import a", "p/a.py": "from p import NAME"}, "p/__init__ p/a"),
        ({"p/a.py": "", "p/sub/b.py": "import p.a", "p/c.py": "import p.sub.b, os"}, ""),
    ],
)
def test_circles_are_noticed(sources: dict[str, str], expected: str) -> None:
    assert set(circle(sources)) == set(expected.split())


ALLOWED = {
    "core-stdlib": ("rmb_peer.protocol.x", "import hashlib, re\nfrom urllib.parse import urlsplit\nimport struct"),
    "core-libraries": (
        "rmb_peer.protocol.x",
        "import orjson, nacl.signing\nfrom google.protobuf.message import DecodeError",
    ),
    "core-core": ("rmb_peer.protocol.x", "from rmb_peer.protocol.errors import RmbError\nfrom . import names"),
    "core-method": ("rmb_peer.protocol.x", "def f(key):\n    return key.open(b'')"),
    "shared-shared": (
        "rmb_peer.registry.x",
        "from rmb_peer.runtime.logs import event\nfrom rmb_peer.store import http",
    ),
    "shared-core": ("rmb_peer.transport.x", "import asyncio, websockets\nfrom rmb_peer.protocol import token"),
    "shared-version": ("rmb_peer.transport.x", "from rmb_peer import __version__"),
    "relay-shared": (
        "relay.app",
        "from rmb_peer.embedded.valkey import V\nfrom rmb_peer import __version__\nimport relay.http.server",
    ),
    "app-concrete": ("relay.app", "from relay.redis_mailboxes import M"),
    "peer-app-concrete": ("rmb_peer.gateway.site_store", "def f():\n    from tests.support.memory_queues import Q"),
    "contract": ("relay.delivery.x", "from relay.mailboxes import Mailboxes\nfrom relay.store.keys import redis_url"),
    "other-concrete": ("rmb_peer.commands.twin", "from rmb_peer.registry.memory import MemoryRegistry"),
    "bridge-base": ("rmb_peer.bridges.s3", "from rmb_peer.bridges.core import records\nfrom . import parts"),
    "bridge-inside": ("rmb_peer.bridges.s3", "from rmb_peer.bridges.s3.parts import P"),
    "commands": ("rmb_peer.cli", "import_module(f'rmb_peer.commands.{name}')"),
    "remaphore": ("rmb_peer.remaphore.core.x", "import nacl.signing\nfrom rmb_peer.remaphore.core import wire"),
    "remaphore-drives": ("rmb_peer.remaphore.links", "import nats\nfrom rmb_peer.remaphore.core import wire"),
    "names-alike": ("rmb_peer.gateway.sending.outbound", "import relaying, rmb_peers"),
}


@pytest.mark.parametrize(("module", "source"), ALLOWED.values(), ids=ALLOWED.keys())
def test_right_arrows_are_left_alone(module: str, source: str) -> None:
    """What the design draws is not reported."""
    assert turned_arrows(module, ast.parse(source)) == []


@pytest.mark.parametrize(
    "source",
    [
        "'offline' in str(error).lower()",
        "OFFLINE not in refusal.text",
        "trouble.startswith('no answer')",
        "str(status['store_problem'] or '').startswith('refuses')",
        "'twin not found' in str(one.get('last_error'))",
        "answer.error.message == 'message has expired'",
        "refused.text.partition(NOT_LISTED)",
        "text = without_wire_prefix(str(error)).rstrip('.')\n_NOT_SENT.search(text)",
        "try: f()\nexcept OSError as e: re.match('full', e.args[0])",
        "query = 'SELECT 1 WHERE reason LIKE ?'",
    ],
)
def test_a_search_in_an_error_is_noticed(source: str) -> None:
    assert len(searched_errors("rmb_peer.http.proxy.errors", ast.parse(source))) == 1
    assert len(searched_errors("rmb_peer.runtime.logs", ast.parse(source))) == 1
    assert searched_errors("rmb_peer.protocol.causes", ast.parse(source)) == []


@pytest.mark.parametrize("source", ["error.code in CODES", "name in errors", "':' in text", "reason == 'offline'"])
def test_other_searches_are_left_alone(source: str) -> None:
    assert searched_errors("rmb_peer.http.proxy.errors", ast.parse(source)) == []
