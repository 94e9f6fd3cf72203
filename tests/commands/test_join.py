"""From `rmb-relay invite` to a message through the relay, as two people do it; and invitations that lead nowhere."""

import json
import shutil
import sys
import tomllib
from dataclasses import replace
from pathlib import Path

import pytest
from aiohttp import ClientSession

from rmb_peer.commands import join, service, status
from rmb_peer.commands.joining import first_start
from rmb_peer.commands.joining.directory import new_config
from rmb_peer.protocol.errors import BadRequest
from rmb_peer.protocol.invitation import Invitation, read_invitation
from tests.support.ports import CLOSED
from tests.support.processes import background, run_here, run_peer, start_peer, with_constants
from tests.support.relay_process import RelayProcess
from tests.support.site_directory import prepare


@pytest.mark.smoke
async def test_a_guest_joins(tmp_path: Path) -> None:
    """The text of one command is all that the other needs; the configuration that it writes runs a gateway."""
    relay = await RelayProcess.start(tmp_path / "relay", "--admission", "ticket", "--registry-read", "members")
    folder = tmp_path / "me here"
    try:
        from relay.cli import main as relay_main

        data = ("--data", str(tmp_path / "relay"))
        invited = await run_here(relay_main, "invite", "--for", "workshop", *data)
        text = invited.out.decode().strip()
        joining = ("join", text, "--folder", str(folder), "--redis", "embedded:0", "--json")
        joined = await run_peer(*joining)
        assert (joined.code, joined.err) == (0, "")
        told = json.loads(joined.out)
        assert told["twin"] == 1 and told["start"] == f"rmb-peer --config '{folder}/gateway.toml'"
        assert {path.name: path.stat().st_mode & 0o77 for path in folder.iterdir()} == {
            ".gitignore": 0,
            "gateway.toml": 0,
            "me.mnemonic": 0,
            "ticket": 0,
        }
        assert told["registry"] == []
        good = (folder / "ticket").read_text()
        wrong = replace(read_invitation(text), ticket="wrong", name=None).text()
        for place in (folder, tmp_path / "new"):
            rejected = await run_here(join.main, wrong, "--folder", str(place), "--redis", "embedded:0")
            assert rejected.code != 0 and "ticket" in rejected.err
        assert (folder / "ticket").read_text() == good
        assert {path.name for path in tmp_path.glob("new/*")} == {".gitignore", "me.mnemonic"}
        registry = read_invitation(text).relay.replace("ws://", "http://")
        named = replace(read_invitation(text), registry=(registry,)).text()
        (tmp_path / "named").mkdir()
        shutil.copy(folder / "me.mnemonic", tmp_path / "named")
        shown = await run_here(join.main, named, "--folder", str(tmp_path / "named"), "--redis", "embedded:0")
        assert f"{'registry:':22}{registry};" in shown.out.decode()
        again = await run_here(join.main, *joining[1:])
        assert json.loads(again.out)["twin"] == 1
        listed = await run_here(relay_main, "invite", "--list", "--json", *data)
        [row] = json.loads(listed.out)
        assert (row["for"], row["twins"]) == ("workshop", [1])
        async with background(await start_peer("--config", told["config"], "--http", "0")) as gateway:
            assert gateway.stderr is not None
            lines = []
            while b"now connected" not in (line := await gateway.stderr.readline()):
                lines.append(line)
                assert line, lines
            [address] = [json.loads(one)["address"] for one in lines if b"http listening" in one]
            async with ClientSession(f"http://{address}") as http, http.get("/") as answer:
                assert answer.status == 401
            site = ("--config", told["config"])
            assert b"--token" in (await run_here(status.main, *site)).out
            bearer = {"Authorization": f"Bearer {(await run_here(status.main, '--token', *site)).out.decode().strip()}"}
            async with ClientSession(f"http://{address}", headers=bearer) as http, http.get("/page/events") as answer:
                view = json.loads((await answer.content.readline()).removeprefix(b"data: "))
                assert view["title"] in ("Gateway of twin 1", "Gateway workshop (twin 1)")  # the name comes later
                assert (view["tone"], view["problems"]) == ("good", [])
                async with http.get("/page/where?name=nothing") as found:
                    assert (await found.json())["orders"] == []
        revoked = await run_here(relay_main, "invite", "--revoke", "workshop", *data)
        assert revoked.code == 0
        refused = await run_here(join.main, *joining[1:])
        assert refused.code == 1 and "this ticket is not known to the relay" in refused.err
        other = Invitation(read_invitation(text).relay, bytes(32)).text()
        refused = await run_here(join.main, other, "--folder", str(tmp_path / "other"), "--redis", "embedded:0")
        assert refused.code == 1 and "has another key" in refused.err and not (tmp_path / "other").exists()
    finally:
        await relay.end()


@pytest.mark.release
async def test_a_rate_limit_is_not_called_silence(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    from relay.cli import main as relay_main

    for name, value in with_constants(tmp_path, {"relay.registry.api.CLAIMS_PER_MINUTE": 1}).items():
        monkeypatch.setenv(name, value)
    relay = await RelayProcess.start(tmp_path / "relay")
    try:
        text = (await run_here(relay_main, "invite", "--for", "all", "--data", str(tmp_path / "relay"))).out.decode()
        for number in range(20):
            ended = await run_here(
                join.main, text, "--folder", str(tmp_path / str(number)), "--redis", "embedded:0", "--wait", "0"
            )
            if ended.code != 0:
                break
    finally:
        await relay.end()
    assert ended.code == 3 and "429: too many claims" in ended.err and "does not respond" not in ended.err


def test_systemd_is_offered(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Only at a terminal of a machine that it runs, and nothing is installed without a yes."""
    installed = []
    monkeypatch.setattr(service, "main", lambda words: installed.append(words) or 0)
    monkeypatch.setattr(join, "SYSTEMD", tmp_path)
    monkeypatch.setattr("builtins.input", lambda text: answer)
    answer = "yes"
    assert join.offer_service(tmp_path / "a.toml") == 0
    for stream in (sys.stdin, sys.stdout):
        monkeypatch.setattr(stream, "isatty", lambda: True, raising=False)
    for answer in ("", "no", "Y"):  # noqa: B007 - read by `input`
        assert join.offer_service(tmp_path / "a.toml") == 0
    assert installed == [["install", "--config", str(tmp_path / "a.toml")]]


async def test_mistakes(tmp_path: Path) -> None:
    """One line each, and no file is made."""
    folder = ("--folder", str(tmp_path / "x"), "--redis", "embedded:0")
    ended = await run_here(join.main, "hello", *folder)
    assert ended.code == 2 and "no invitation found" in ended.err
    ended = await run_here(join.main, __file__, *folder)
    assert ended.code == 2 and "join - < FILE" in ended.err
    ended = await run_here(join.main, Invitation(f"ws://127.0.0.1:{CLOSED}", bytes(32)).text(), *folder)
    assert ended.code == 3 and "the relay does not respond" in ended.err
    assert not (tmp_path / "x").exists()


@pytest.mark.parametrize(
    ("registry", "line"),
    [((), ""), (("https://r.test",), 'registry = "https://r.test"'), (("wss://c",), 'substrate = ["wss://c"]')],
)
def test_a_registry_elsewhere(registry: tuple[str, ...], line: str) -> None:
    """It is named in the configuration."""
    text = new_config(Invitation("ws://a", bytes(32), registry), "redis://h")
    assert [one for one in text.splitlines() if one.startswith(("registry", "substrate"))] == ([line] if line else [])


@pytest.mark.parametrize(
    "registry",
    [
        ("file:/etc/twins",),
        ("memory:",),
        ("https://a.test", "https://b.test"),
        ("wss://a", "file:x"),
        ("wss://a/\x7f",),
    ],
)
def test_a_registry_must_be_a_server(registry, tmp_path):
    with pytest.raises(BadRequest, match="cannot be used"):
        prepare(tmp_path / "x", Invitation("ws://a.test", bytes(32), registry), "embedded")
    assert not (tmp_path / "x").exists()


def test_the_configuration_is_toml_for_every_character():
    invitation = Invitation("ws://a.test", bytes(32))
    redis = "".join(map(chr, [*range(0xD800), *range(0xE000, 0x10100), 0x10FFFF]))
    assert tomllib.loads(new_config(invitation, redis))["redis"] == redis
    with pytest.raises(BadRequest, match="UTF-8"):
        new_config(invitation, "unix:///\udcff")


async def test_standard_input_is_not_read_to_its_end(tmp_path, monkeypatch):
    (tmp_path / "input").write_text("y\n" * 1_000_000)
    with (tmp_path / "input").open() as stream:
        monkeypatch.setattr(sys, "stdin", stream)
        ended = await run_here(join.main, "-", "--folder", str(tmp_path / "x"))
        assert ended.code == 2 and "larger than" in ended.err and stream.read(1)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16", "cp1252"])
def test_an_invitation_is_found_in_a_saved_mail_in_any_locale(tmp_path, monkeypatch, encoding):
    invitation = Invitation("wss://relay.example.org", bytes(32))
    (mail := tmp_path / "mail").write_bytes(f"Grüße,\r\n{invitation.text()}\r\n-- \r\nAcme: „gut“\r\n".encode(encoding))
    monkeypatch.setenv("RMB_INVITATION_FILE", str(mail))
    with mail.open(encoding="ascii") as stream:
        monkeypatch.setattr(sys, "stdin", stream)
        assert read_invitation(join._read_input()) == first_start._read_invitation() == invitation
