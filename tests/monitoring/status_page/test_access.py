"""Who may see the page: only somebody with the token."""

import asyncio
from base64 import b64encode
from pathlib import Path

import pytest
from multidict import CIMultiDict

from rmb_peer.monitoring.status_page import access as module
from rmb_peer.monitoring.status_page.access import (
    TokenFile,
    is_from_the_page,
    is_local_request,
    may_be_rebound,
    open_access,
    read_token,
)
from rmb_peer.protocol.errors import BadRequest
from tests.commands.conftest import redis  # noqa: F401
from tests.support.waiting import NEVER_S

TOKEN = "0123456789abcdefg"


def basic(password: str) -> str:
    return "Basic " + b64encode(f"anybody:{password}".encode()).decode()


@pytest.mark.parametrize("host", ["localhost:9100", "LOCALHOST", "127.0.0.1:9100", "[::1]:9100", "[::1]", "127.0.0.1"])
@pytest.mark.parametrize("peer", ["127.0.0.1", "::1", "::ffff:127.0.0.1"])
def test_at_the_machine(peer: str, host: str) -> None:
    assert is_local_request(peer, CIMultiDict(Host=host))


async def test_a_generated_token_is_shared_and_survives_a_loss_of_data(redis, tmp_path, monkeypatch):  # noqa: F811
    monkeypatch.setattr(module, "REREAD_S", 0)
    first, second = [await open_access(None, redis.execute_command, "token", ()) for _ in range(2)]
    token = (await redis.get("token")).decode()
    assert [await one.admits({"Authorization": basic(token)}) for one in (first, second)] == [True, True]
    await redis.flushdb()
    assert not await first.admits({})
    assert await redis.get("token") == token.encode()

    (file := tmp_path / "token").write_text(TOKEN)
    from_file = await open_access(file, redis.execute_command, "token", ())
    assert not await redis.exists("token") and not await from_file.admits({"Authorization": basic(token)})


async def test_strangers_cause_few_readings_and_the_page_opens_while_redis_hangs(monkeypatch):
    calls = []

    async def call(*words):
        calls.append(words)
        return TOKEN.encode() if len(calls) == 1 else await asyncio.Future()

    monkeypatch.setattr(module, "STORE_S_MAX", 0.01)
    monkeypatch.setattr(module, "REREAD_S", NEVER_S)
    access = await open_access(None, call, "token", ())
    assert not any([await access.admits({}) for _ in range(3)])
    assert await access.admits({"Authorization": basic(TOKEN)}) and len(calls) == 2


@pytest.mark.parametrize(
    ("peer", "headers"),
    [
        ("192.0.2.1", {"Host": "localhost"}),
        ("::ffff:192.0.2.1", {"Host": "localhost"}),
        (None, {"Host": "localhost"}),
        ("127.0.0.1", {}),
        ("127.0.0.1", {"Host": "rebound.example.org:9100"}),
        ("127.0.0.1", {"Host": "localhost.example.org"}),
        ("127.0.0.1", {"Host": "localhost", "x-forwarded-for": "192.0.2.1"}),
        ("127.0.0.1", {"Host": "localhost", "via": "1.1 proxy"}),
        ("127.0.0.1", {"Host": "localhost", "forwarded": "for=192.0.2.1"}),
    ],
)
def test_who_is_elsewhere(peer: str | None, headers: dict[str, str]) -> None:
    """Another machine, a web server that passes strangers on, a name of another site that leads here."""
    assert not is_local_request(peer, CIMultiDict(headers))


@pytest.mark.parametrize(
    "wrong",
    [
        "",
        "Basic",
        "Basic ?",
        "Basic ää",
        "Basic \udce4",
        "Basic /w==",
        basic("x"),
        basic(""),
        "Bearer ",
        f"Digest {TOKEN}",
    ],
)
async def test_wrong_tokens(wrong: str) -> None:
    """Also what cannot be read is only wrong."""
    assert not await TokenFile(None, TOKEN).admits(CIMultiDict(Authorization=wrong))


def test_the_token_file(tmp_path: Path) -> None:
    """As people save it; a short one is refused, and none is shown."""
    file = tmp_path / "token"
    assert read_token(None) is None
    with pytest.raises(BadRequest, match="cannot read"):
        read_token(file)
    file.write_text(f'"{TOKEN}"\n')
    assert read_token(file) == TOKEN and TOKEN not in repr(TokenFile(file, TOKEN))
    file.write_text("secretsecret123")
    with pytest.raises(BadRequest, match="16 characters") as error:
        read_token(file)
    assert "secretsecret" not in str(error.value)


@pytest.mark.parametrize(
    ("written", "similar"), [("aB" * 32, "0x" + "aB" * 32), ("Zm9vYmFy+QmF6/UXV4IQ==", "zm9vymfy qmf6/uxv4iq")]
)
async def test_a_token_works_only_as_written(tmp_path: Path, written: str, similar: str) -> None:
    (tmp_path / "token").write_text(written + "\n")
    access = TokenFile(None, read_token(tmp_path / "token"))
    answers = [await access.admits(CIMultiDict(Authorization=basic(one))) for one in (written, similar)]
    assert answers == [True, False]


async def test_a_new_token_in_the_file_replaces_the_old_one(tmp_path):
    (file := tmp_path / "token").write_text(TOKEN)
    access = TokenFile(file, TOKEN)

    async def welcome():
        tokens = (TOKEN, TOKEN[::-1], "", "short")
        return [one for one in tokens if await access.admits({"Authorization": f"Bearer {one}"})]

    assert await welcome() == [TOKEN]
    file.write_text(TOKEN[::-1])
    assert await welcome() == [TOKEN[::-1]]
    file.unlink()
    assert await welcome() == [TOKEN[::-1]]
    file.write_text("short")
    assert await welcome() == []


@pytest.mark.parametrize("browser", [{"Accept-Language": "en"}, {"User-Agent": "Mozilla/5.0"}])
def test_a_browser_with_a_foreign_host_name_may_be_rebound(browser: dict[str, str]) -> None:
    assert may_be_rebound("127.0.0.1", browser | {"Host": "rebound.example.org"})
    assert not may_be_rebound("127.0.0.1", browser | {"Host": "localhost"})


def test_an_action_needs_the_header_and_the_origin_of_the_page() -> None:
    assert is_from_the_page({"RMB-Page": "1"})
    assert not is_from_the_page({})
    assert not is_from_the_page({"RMB-Page": "1", "Sec-Fetch-Site": "cross-site"})
