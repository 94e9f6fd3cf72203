"""`rmb-peer twin` against registry files, and against a relay that is not there."""

import asyncio
import json
from pathlib import Path

import pytest
from redis.asyncio import Redis

from rmb_peer.cli import main
from rmb_peer.protocol.fingerprint import fingerprint
from tests.support.hosted_registry import record, scripted_host, signer
from tests.support.ports import CLOSED
from tests.support.processes import exit_code, run_peer

ACCOUNT = "5EWpy8kzz8ZjnevdVo1aL6fpm3DBRCBzrunjq97gzuhKW2AX"
ACCOUNT_HEX = "6c64c96b606531bb8f225488ec5bf6f53b05b729b9f9859d56501d92be9bf378"
PUBLIC_KEY = "032965609be627c7656bdce629af8537513238041aafd8a6dac524d6e5206747f0"
OTHER_HEX = "a29acf9a22068341a51a1b4e44fc743f3aafbec30bcf9a45264cafe855195764"


@pytest.fixture(autouse=True)
def registry(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> str:
    """A registry of two twins, named by the environment."""
    path = tmp_path / "twins.toml"
    path.write_text(
        f'[[twins]]\nid = 7\naccount = "{ACCOUNT}"\nrelays = ["b.example", "a.example:81"]\npk = "{PUBLIC_KEY}"\n'
        f'[[twins]]\nid = 8\naccount = "{OTHER_HEX}"\nrelays = []\n'
    )
    monkeypatch.setenv("RMB_REGISTRY", f"file:{path}")
    return f"file:{path}"


@pytest.mark.parametrize(
    "who", [["7"], ["--account", ACCOUNT], ["--account", ACCOUNT_HEX], ["--account", "0x" + ACCOUNT_HEX]]
)
def test_a_twin_is_found_by_id_and_by_account(who: list[str], capsys: pytest.CaptureFixture[str]) -> None:
    """--json prints the documented fields, whichever way the twin was named."""
    assert exit_code(main, ["twin", "show", *who, "--json"]) == 0
    assert json.loads(capsys.readouterr().out) == {
        "id": 7, "account": ACCOUNT, "account_hex": ACCOUNT_HEX, "relays": ["a.example:81", "b.example"],
        "public_key": PUBLIC_KEY, "version": 0,
    }  # fmt: skip


def test_a_twin_without_key_and_relays_is_shown(capsys: pytest.CaptureFixture[str]) -> None:
    """What a record lacks is said in words, and is null or empty in JSON."""
    assert exit_code(main, ["twin", "show", "8"]) == 0
    out = capsys.readouterr().out
    assert "relays:               none\n" in out
    assert "none: it receives plain payloads" in out
    assert exit_code(main, ["twin", "show", "8", "--json"]) == 0
    shown = json.loads(capsys.readouterr().out)
    assert (shown["relays"], shown["public_key"]) == ([], None)


def test_no_such_twin(capsys: pytest.CaptureFixture[str]) -> None:
    """Exit code 1 and a sentence, or null for scripts."""
    assert exit_code(main, ["twin", "show", "9"]) == 1
    said = capsys.readouterr()
    assert (said.out, said.err) == ("", "rmb-peer twin: there is no twin with id 9\n")
    assert exit_code(main, ["twin", "show", "9", "--json"]) == 1
    said = capsys.readouterr()
    assert (said.out, said.err) == ("null\n", "")


@pytest.mark.slow
async def test_a_silent_registry_is_exit_code_3_as_a_process() -> None:
    """Neither a relay nor a registry answers: one line that names it and the flags, and no traceback."""
    for flags in (["--relay", f"ws://127.0.0.1:{CLOSED}"], ["--registry", f"http://127.0.0.1:{CLOSED}"]):
        ended = await run_peer("twin", "show", "7", *flags)
        assert (ended.code, ended.out, ended.err.count("\n")) == (3, b"", 1)
        assert f"http://127.0.0.1:{CLOSED}" in ended.err
        assert "--registry, --substrate or --relay" in ended.err


def test_a_missing_file_is_a_silent_registry(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """A registry file that is not there is named."""
    assert exit_code(main, ["twin", "show", "7", "--registry", f"file:{tmp_path}/none.toml"]) == 3
    assert "none.toml" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("arguments", "reason"),
    [
        ([], "show"),
        (["show"], "one of the arguments"),
        (["show", "0"], "invalid twin id"),
        (["show", "X"], "invalid twin id"),
        (["show", "7", "--account", ACCOUNT], "not allowed with"),
        (["show", "--account", ACCOUNT[:-1] + "Y"], "checksum"),
        (["show", "7", "--registry", "ftp://x"], "is not a registry"),
        (["show", "7", "--substrate", "http://x"], "is not a node URL"),
        (["show", "7", "--substrate", "ws://x", "--registry", "memory:"], "not allowed with"),
        (["list"], "only tfchain can list"),
        (["create", "--accept-terms", "link"], "expected 2 arguments"),
    ],
)
def test_wrong_usage_is_exit_code_2(arguments: list[str], reason: str, capsys: pytest.CaptureFixture[str]) -> None:
    """Mistakes on the command line are explained."""
    assert exit_code(main, ["twin", *arguments]) == 2
    said = capsys.readouterr()
    assert (said.out, reason in said.err) == ("", True)


async def test_a_changed_twin_is_refused_until_it_is_accepted(
    redis: Redis, redis_url: str, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    """`show` compares with what the gateway on the same Redis remembers, and prints what its owner can compare."""
    monkeypatch.setenv("RMB_REDIS", redis_url)
    async with scripted_host() as (host, url):

        async def twin(*words: str) -> tuple[int, str, str]:
            code = await asyncio.to_thread(exit_code, main, ["twin", *words])
            said = capsys.readouterr()
            return code, said.out, said.err

        async def show() -> tuple[int, str, str]:
            return await twin("show", "7", "--registry", url)

        host.answers["GET /twins/7"] = (200, record("a", 7).to_json())
        before, now = (fingerprint(signer(name).account) for name in ("a", "b"))
        code, out, _ = await show()
        assert (code, f"fingerprint:          {before}\n" in out) == (0, True)
        host.answers["GET /twins/7"] = (200, record("b", 7).to_json())
        code, out, err = await show()
        assert (code, out, "rmb-peer twin accept 7" in err, err.count("\n")) == (1, "", True, 1)
        code, out, _ = await twin("accept", "7")
        assert (code, before in out, now in out) == (0, True, True)
        assert (await show())[0] == 0
        assert (await twin("accept", "7"))[0] == 1
        host.answers["GET /twins/7"] = (200, record("a", 7).to_json())
        assert (await show())[0] == 1
        code, out, _ = await twin("accept", "--all", "--json")
        assert (code, json.loads(out)) == (0, {"forgotten": 1})
        assert (await show())[0] == 0


def test_a_redis_that_is_away(capsys: pytest.CaptureFixture[str], tmp_path: Path) -> None:
    """`show` works without, and says so; `accept` cannot."""
    away = f"unix://{tmp_path}/none.sock"
    assert exit_code(main, ["twin", "show", "7", "--redis", away]) == 0
    assert "not compared with the gateway's pinned keys" in capsys.readouterr().err
    assert exit_code(main, ["twin", "accept", "7", "--redis", away]) == 5
    assert capsys.readouterr().err.count("\n") == 1
