"""`backup` and `restore` by those who type them wrongly: one line that says what to do, and nothing is touched."""

import socket
from pathlib import Path

import pytest

from relay.cli import main as relay
from rmb_peer.cli import main as peer
from tests.support.processes import run_here


@pytest.mark.slow
@pytest.mark.parametrize(
    ("words", "reason"),
    [
        (("backup", "{x}/file", "--data", "{x}/none"), "no Redis data in {x}/none"),
        (("backup", "{x}/file", "--data", "{x}"), "no Redis data in {x}"),
        (("restore", "{x}/none", "--data", "{x}/new"), "cannot use {x}/none: No such file"),
        (("restore", "{x}/text", "--data", "{x}/new/data"), "{x}/text is not a backup"),
        (("backup", "{x}/none/file", "--redis", "{store}"), "cannot use {x}/none/file: No such file"),
        (("restore", "{x}/text", "--data", "{x}"), "{x}/text is not a backup"),
        (("backup", "{x}/text", "--redis", "{store}"), "{x}/text: it exists and is not a backup"),
        (("backup", "-", "--redis", "{store}"), "cannot write to standard output"),
        (("backup", "{x}/file", "--redis", "redis://127.0.0.1:{closed}"), "cannot use Redis: "),
        (("backup", "{x}/file", "--redis", "http://x"), "cannot use Redis: "),
    ],
)
@pytest.mark.parametrize("program", [peer, relay], ids=["gateway", "relay"])
async def test_mistakes(
    program: object, words: tuple[str, ...], reason: str, store_of_worker: str, tmp_path: Path
) -> None:
    """Of folder, file and store."""
    (tmp_path / "text").write_text("no backup")
    with socket.socket() as closed:  # bound but not listening, so connections are refused
        closed.bind(("127.0.0.1", 0))
        places = {"x": str(tmp_path), "store": store_of_worker, "closed": closed.getsockname()[1]}
        ended = await run_here(program, *(word.format(**places) for word in words))
    assert ended.code == 1
    assert reason.format(**places) in ended.err
    assert ended.err.count("\n") == 1
    assert {path.name: path.read_text() for path in tmp_path.iterdir()} == {"text": "no backup"}
