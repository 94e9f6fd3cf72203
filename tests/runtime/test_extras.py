"""An installation without the extra s3, or with a numba that cannot start."""

import json
import shlex
import subprocess
import sys
import tomllib

import pytest

from rmb_peer.cli import main
from rmb_peer.runtime import extras
from tests.support.processes import ROOT, environment, run_here

BUCKET = '[[bridge.subscribe.buckets]]\nbucket = "reports"\ntwin = 7\ntrash-days = 30\n'
STREAM = '[bridge.nats]\nserver = "nats://127.0.0.1:1"\n'
SECRET = "0x" + "02" * 32


@pytest.fixture
def without_numba(monkeypatch):
    monkeypatch.setitem(sys.modules, "numba", None)


def command(extra):
    return shlex.split(extras.needs_extra("this", extra).split("`")[1])


@pytest.fixture
def tool(tmp_path, monkeypatch, without_numba):
    """Make this process look like one that an installer has put into an environment of its own."""

    def install(marker, origin):
        (info := tmp_path / "rmb_peer-1.dist-info").mkdir()
        (info / "direct_url.json").write_text(json.dumps(origin))
        (tmp_path / marker).touch()
        monkeypatch.syspath_prepend(tmp_path)
        monkeypatch.setattr(sys, "prefix", str(tmp_path))
        for module in ("qh3", "segno", "aiohttp_socks", "opentelemetry"):
            monkeypatch.setitem(sys.modules, module, None)

    return install


def test_only_the_extra_brings_numba():
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    assert not [text for text in project["dependencies"] if text.startswith(("numba", "numpy"))]
    assert set(extras._MODULES) <= set(project["optional-dependencies"])


def test_pip_adds_an_extra_to_this_very_environment():
    pytest.importorskip("pip")
    assert command("s3") == [sys.executable, "-m", "pip", "install", "--prefer-binary", "rmb-peer[s3]"]


def test_an_environment_of_uv_has_no_pip(monkeypatch):
    monkeypatch.setitem(sys.modules, "pip", None)
    assert command("s3") == ["uv", "pip", "install", "--python", sys.executable, "rmb-peer[s3]"]


def test_uv_tool_keeps_the_other_extras_and_the_commit(tool):
    pytest.importorskip("iroh")
    tool("uv-receipt.toml", {"url": "https://example.org/r.git", "vcs_info": {"vcs": "git", "commit_id": "abc"}})
    assert command("s3") == ["uv", "tool", "install", "rmb-peer[direct,s3] @ git+https://example.org/r.git@abc"]


def test_the_command_of_a_tool_names_every_installed_extra(tool, tmp_path, monkeypatch):
    """The tool uninstalls the others."""
    tool("uv-receipt.toml", {"url": "file:///r.whl", "archive_info": {}})
    monkeypatch.setattr(extras, "find_spec", lambda module: module)
    (tmp_path / "bin").mkdir()
    (tmp_path / "bin/weed").touch()
    names = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["optional-dependencies"]
    features = sorted(name for name in names if not name.startswith(("test", "docs")))
    assert command("px")[-1] == f"rmb-peer[{','.join(features)}] @ file:///r.whl"


def test_pipx_installs_the_same_wheel(tool, monkeypatch):
    monkeypatch.setitem(sys.modules, "iroh", None)
    tool("pipx_metadata.json", {"url": "file:///it's/r.whl", "archive_info": {}})
    assert command("embedded") == ["pipx", "install", "--force", "rmb-peer[embedded] @ file:///it's/r.whl"]


@pytest.mark.slow
@pytest.mark.parametrize("words", [["check-config"], ["bridge"], ["bridge", "sync"]])
async def test_a_bucket_entry_names_the_missing_extra(tmp_path, without_numba, words):
    (file := tmp_path / "gateway.toml").write_text(f'relay = "ws://127.0.0.1:1"\n{BUCKET}')
    ended = await run_here(main, *words, "--config", str(file), "--mnemonic", SECRET)
    assert ended.code == 2 and "a bridge with buckets needs the extra s3" in ended.err


def test_a_nats_bridge_needs_no_extra(tmp_path, without_numba):
    (file := tmp_path / "gateway.toml").write_text(STREAM)
    assert main(["check-config", "--config", str(file)]) == 0


def test_of_the_bao_commands_only_hash_needs_no_extra(tmp_path, capsys, without_numba):
    (file := tmp_path / "content").write_bytes(bytes(100_000))
    assert main(["bao", "hash", str(file)]) == 0
    assert main(["bao", "encode", str(file)]) == 2
    assert "needs the extra s3" in capsys.readouterr().err
    assert list(tmp_path.iterdir()) == [file]


BROKEN_NUMBA = """
import sys, time
if "numba_was_tried" in sys.modules:
    raise ImportError("half imported")
sys.modules["numba_was_tried"] = sys
time.sleep(0.2)  # like the real one, so that other threads wait for the import
raise OSError("cannot allocate executable memory")
"""

THREADS = """
from concurrent.futures import ThreadPoolExecutor
from rmb_peer.bao.core import encode_outboard
with ThreadPoolExecutor(4) as pool:
    for job in [pool.submit(encode_outboard, bytes(100_000)) for _ in range(8)]:
        print(job.exception())
"""


@pytest.mark.slow
@pytest.mark.real_start
def test_every_thread_and_attempt_gets_the_error_of_a_numba_that_cannot_start(tmp_path):
    (tmp_path / "numba.py").write_text(BROKEN_NUMBA)
    (file := tmp_path / "content").write_bytes(bytes(100_000))

    def python(*words):
        variables = environment(PYTHONPATH=f"{tmp_path}:{ROOT}")
        return subprocess.run([sys.executable, *words], env=variables, capture_output=True, text=True)

    text = "numba cannot start, so no hash tree can be computed: OSError: cannot allocate executable memory"
    assert python("-c", THREADS).stdout.splitlines() == [text] * 8
    ended = python("-m", "rmb_peer", "bao", "encode", file)
    assert (ended.returncode, ended.stderr) == (1, f"rmb-peer bao: {text}\n")
