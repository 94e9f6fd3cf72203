"""The rules for Redis scripts: luacheck on each assembled one, and where Lua, key names and formats may stand."""

import ast
import os
import re
import shutil
import subprocess
from functools import cache
from pathlib import Path

import pytest

from rmb_peer.durable import keys as durable_keys
from rmb_peer.queues import keys
from rmb_peer.store.lua_folder import LuaFolder

ROOT = Path(__file__).parents[1]
LUA, PYTHON = (
    {
        str(path.relative_to(ROOT)): path.read_text("utf-8")
        for top in ("rmb_peer", "relay")
        for path in (ROOT / top).rglob(name)
    }
    for name in ("*.lua", "*.py")
)
SCRIPTS = [path for path in LUA if "/lua/lib/" not in path]
VALUES = dict.fromkeys(re.findall(r"values\.([A-Z_]+)", "".join(LUA.values())), "1")
GLOBALS = "redis", "KEYS", "ARGV", "cjson", "cmsgpack", "struct"
COMMAND = re.compile(r"redis\.p?call\(")


@cache
def assembled(path):
    package, _, name = path.partition("/lua/")
    return LuaFolder(package, keys=keys, durable=durable_keys)(name, **VALUES)


def code(text):
    return re.sub(r"(?m)(^|\s)--.*", "", text)


def lua_in_python():
    """Yield the path, the string and the parent node of each Python string that is Lua."""
    for path, text in PYTHON.items():
        for parent in ast.walk(ast.parse(text)) if COMMAND.search(text) else ():
            for node in ast.iter_child_nodes(parent):
                if isinstance(node, ast.Constant) and COMMAND.search(str(node.value)):
                    yield path, node.value, parent


@pytest.mark.slow
def test_luacheck_passes(tmp_path):
    if not shutil.which("luacheck") and not os.environ.get("REQUIRE_TOOLCHAINS"):
        pytest.skip("luacheck is not installed")
    for path in SCRIPTS:
        (tmp_path / path.replace("/", ".")).write_text(assembled(path), "utf-8")
    # A script uses only a part of what it includes, and an inner name may hide an outer one. `not (a <= b)` is for NaN.
    options = "--std", "lua51", "--no-max-line-length", "--ignore", "211", "231", "241", "42.", "43.", "581"
    command = "luacheck", ".", "-q", "--no-color", "--codes", *options, "--read-globals", *GLOBALS
    result = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stdout + result.stderr
    assert f"in {len(SCRIPTS)} files" in result.stdout


def test_every_file_is_used():
    named = set(re.findall(r"""(?:"|lib/)(\w+\.lua)\b""", "".join([*PYTHON.values(), *LUA.values()])))
    assert [path for path in LUA if Path(path).name not in named] == []


def test_an_included_file_only_defines():
    acts = re.compile(r"(?m)^(?!local |function |end$|}$)\S.*")
    assert {path: found for path in LUA.keys() - SCRIPTS if (found := acts.findall(code(LUA[path])))} == {}


def test_python_joins_no_lua():
    for path, text, parent in lua_in_python():
        assert len(text.strip().splitlines()) <= 3, f"{path}: put this script into a file"
        assert not isinstance(parent, ast.BinOp), f"{path}: use --@include"
    joined = re.compile(r"lua\([^()]*\) \+|\+ _?lua\(|{_?lua\(")
    assert [path for path, text in PYTHON.items() if joined.search(text)] == []


def test_key_names_come_from_python():
    assert [path for path, text in LUA.items() if re.search(r"""["']\^?(rmb:|msgbus%?\.|rmb%?-call)""", text)] == []


@pytest.mark.parametrize(
    ("spelling", "places"),
    [
        (r'"ver":1,"ref":(?!.*"dat":)|"src": ?\??"[(\[]', ["lua/lib/entry.lua", "received/formats.py"]),
        (r"(?m)^.*(%d[+*]|\\d[+{][\d,}]*)\)?:\((%d|\\d).*\):", ["lua/lib/later.lua", "received/formats.py"]),
    ],
    ids=["a request's start", "a retry's member"],
)
def test_a_stored_format_is_parsed_once_in_each_language(spelling, places):
    sources = {path: text for path, text in (LUA | PYTHON).items() if path.startswith("rmb_peer/")}
    found = [path for path, text in sorted(sources.items()) if re.search(spelling, text)]
    assert found == [f"rmb_peer/queues/{place}" for place in places]


def test_commands_and_the_gateway_run_no_lua_that_writes():
    drivers = "rmb_peer/commands/", "rmb_peer/inspection/", "rmb_peer/gateway/"
    reads = {"LINDEX", "MEMORY", "TYPE"}
    scripts = [(path, text) for path, text, _ in lua_in_python()]
    for path, text in PYTHON.items():
        names = set(re.findall(r'"(\w+\.lua)"', text)) if path.startswith(drivers) else ()
        scripts += [(path, assembled(one)) for one in SCRIPTS if Path(one).name in names]
    for path, text in scripts:
        if path.startswith(drivers):
            assert set(re.findall(r"redis\.p?call\(\W?(\w+)", text)) <= reads, path


def test_every_move_of_a_guarded_change_has_a_name():
    actions = set(re.findall(r"actions\.(\w+)(?=\(| =)", LUA["rmb_peer/durable/lua/changes.lua"]))
    durable = "".join(text for path, text in PYTHON.items() if path.startswith("rmb_peer/durable/"))
    used = set(re.findall(r'(?:\.do\(|\bChange\([^,()]+, )"(\w+)"', durable))
    assert len(used) > 40
    assert used <= actions - {"call"}
