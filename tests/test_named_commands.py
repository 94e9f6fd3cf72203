"""Each command, flag and setting that a message or the manual names exists in the program that it is meant for."""

import ast
import re
from functools import cache

import pytest

from tests.support.command_lines import MODULES, all_flags, flags_of, is_named_correctly, subcommands
from tests.support.processes import ROOT

pytestmark = pytest.mark.slow

_FLAG = re.compile(r"(?<![\w-])--[a-z][a-z0-9-]*[a-z0-9](?![\w{*-])")
_QUOTED = re.compile(r"`([^`\n]+)`")
_UNQUOTED = re.compile(r"(?m)(?:: |^ +|[Rr]un )((?:rmb-peer|rmb-relay) [^`\n]*?)(?=  |[,.;:] |$)")

OF_OTHER_PROGRAMS = {
    *("--against", "--cluster", "--enable-optimizations", "--fast", "--ignore-existing", "--max-bytes", "--no-renewal"),
    *("--parts", "--prefer-binary", "--replicas", "--set", "--system", "--volumes"),
    *("--allow-direct", "--discard", "--discard-per-subject", "--python"),
}
"""Flags of Docker, Helm, Redis and other tools."""

NO_COMMANDS = {"keys repaired", "twin not found", "twin not found <id>"}
"""Quoted texts that only begin like a command."""

FOR_SITES = {
    "relay/commands/rename.py": {"follow-names"},
    "relay/network/members.py": {"mnemonic-file"},
    "relay/registry/access.py": {"mnemonic-file", "relay-ticket-file"},
    "relay/registry/mirror/serving.py": {"mnemonic-file"},
    "relay/registry/rates.py": {"relay-ticket-file"},
    "relay/signin/admission.py": {"relay-ticket-file"},
    "rmb_peer/protocol/errors.py": {"legacy-twins"},
    "rmb_peer/registry/relay_hosted.py": {"relay-ticket-file"},
    "rmb_peer/runtime/network/relay_trust.py": {"ca-file", "relay-pin"},
    "rmb_peer/store/facts.py": {"redis-durable"},
}
"""A gateway's settings in the relay's modules, in messages for a site. So are those in a constant `_SITE_ADVICE`."""


@cache
def sources():
    """Return the syntax tree of each module of the programs."""
    paths = (*ROOT.glob("rmb_peer/**/*.py"), *ROOT.glob("relay/**/*.py"))
    return {str(path.relative_to(ROOT)): ast.parse(path.read_text()) for path in paths}


def texts_in(node):
    """Yield the strings below a node, other than docstrings. `X` stands for each inserted value."""
    if isinstance(node, ast.JoinedStr):
        yield "".join(part.value if isinstance(part, ast.Constant) else "X" for part in node.values)
    elif isinstance(node, ast.Constant) and isinstance(node.value, str):
        yield node.value
    elif not (isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant)):
        for child in ast.iter_child_nodes(node):
            yield from texts_in(child)


@cache
def messages():
    return {name: "\n".join(text for text in texts_in(tree) if " " in text) for name, tree in sources().items()}


@cache
def pages():
    """Return the manual without its code blocks, which `tests/manual` runs."""
    paths = (ROOT / "README.md", ROOT / "SECURITY.md", *ROOT.glob("docs/**/*.md"))
    return {str(path.relative_to(ROOT)): re.sub(r"(?s)```.*?```", "", path.read_text()) for path in paths}


def meanings(code):
    """Return the command lines that a quoted text can mean. Without its program, a command needs two words."""
    words = code.split()
    if len(words) < 2:
        return []
    if words[0] in MODULES:
        return [words]
    return [[program, *words] for program in ("rmb-peer", "rmb-relay", "px") if words[0] in subcommands(program)]


def test_every_named_command_exists():
    named = {(name, code) for name, text in (messages() | pages()).items() for code in _QUOTED.findall(text)}
    named |= {(name, code) for name, text in messages().items() for code in _UNQUOTED.findall(text)}
    commands = [(name, code, lines) for name, code in named if (lines := meanings(code)) and code not in NO_COMMANDS]
    assert len(commands) > 1000
    assert sorted((name, code) for name, code, lines in commands if not any(map(is_named_correctly, lines))) == []


def test_every_named_flag_exists():
    quoted = {name: " ".join(re.findall(r"`(--[^`\n]+)`", text)) for name, text in pages().items()}
    named = {(name, flag) for name, text in (messages() | quoted).items() for flag in _FLAG.findall(text)}
    known = all_flags(*MODULES) | OF_OTHER_PROGRAMS
    assert sorted((name, flag) for name, flag in named if flag not in known) == []


def test_a_relay_is_not_told_to_use_a_setting_that_only_gateways_have():
    own = [name for name in sources() if name.startswith("relay/")]
    nodes = (node for name in own for node in ast.walk(sources()[name]))
    imported = {f"{node.module.replace('.', '/')}.py" for node in nodes if isinstance(node, ast.ImportFrom)}
    foreign = {flag.removeprefix("--") for flag in flags_of(["rmb-peer"]) - all_flags("rmb-relay")}
    words = {
        (name, word)
        for name in {*own, *imported} & sources().keys()
        for statement in sources()[name].body
        if not (isinstance(statement, ast.Assign) and ast.unparse(statement.targets[0]) == "_SITE_ADVICE")
        for text in texts_in(statement)
        for word in re.findall(r"[a-z]+(?:-[a-z]+)+", text if " " in text else "")
    }
    assert sorted((name, word) for name, word in words if word in foreign and word not in FOR_SITES.get(name, ())) == []
