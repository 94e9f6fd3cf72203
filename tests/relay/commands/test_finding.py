"""The subcommands find a relay by its configuration file, its data directory or the current directory."""

import asyncio
import json
import time
from pathlib import Path

import pytest
from redis.asyncio import Redis

from relay import own_keys
from relay.app import RelayApp
from relay.cli import main
from relay.entrance.own_certificate import NEW_KEY_FILE, new_key, open_own_certificate
from relay.settings.config import RelayConfig
from relay.settings.flags import parse_arguments
from relay.settings.location import write_location
from rmb_peer.embedded.valkey_socket import url_in
from rmb_peer.protocol.invitation import read_invitation
from tests.support.processes import run_here
from tests.support.services import emptied
from tests.support.waiting import until

SETTINGS = """\
listen = "127.0.0.1:0"
data = "r"
tls = "own"
admission = "ticket"
redis-fsync = "always"
"""


@pytest.mark.release
async def test_a_relay_with_its_own_certificate(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, store_of_worker: str
) -> None:
    monkeypatch.chdir(tmp_path)
    await asyncio.to_thread(Path("relay.toml").write_text, SETTINGS)
    async with RelayApp(parse_arguments(["--config", "relay.toml"])) as relay:
        async with Redis.from_url(url_in(Path("r"))) as store:
            assert await store.config_get("appendfsync") == {"appendfsync": "always"}
        for flags in ((), ("--data", "r"), ("--config", "relay.toml")):
            for command in ("status --interval-s 0", "twins list", "federation list", "backup saved"):
                ended = await run_here(main, *command.split(), *flags)
                assert ended.code == 0, (command, flags, ended.err)
            invited = await run_here(main, "invite", "--for", "São Paulo", "--json", *flags)
            invitation = read_invitation(json.loads(invited.out)["invitation"])
            assert (invitation.name, invitation.tls_pin) == ("sao-paulo", relay.tls_pin)
            assert invitation.relay.startswith("wss://")
        async with emptied(store_of_worker) as store:
            other = await open_own_certificate(Path("other"), store, ["localhost"], time.time)
        other.file.replace("r/tls-cert.pem")
        ended = await run_here(main, "status")
        assert ended.code == 2 and "does not have this relay's TLS key" in ended.err
    assert (await run_here(main, "restore", "saved", "--config", "relay.toml", "--data", "new")).code == 0
    async with RelayApp(parse_arguments(["--config", "relay.toml", "--data", "new"])) as restored:
        assert restored.tls_pin == relay.tls_pin


@pytest.mark.slow
async def test_status_of_a_host_with_its_own_redis(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, store_of_worker: str
) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(own_keys, "LOOK_S", 0.03)
    config = parse_arguments(["--listen", "127.0.0.1:0", "--data", "r", "--tls", "own", "--redis", store_of_worker])
    check = ("status", "--check", "--interval-s", "0")
    async with emptied(store_of_worker) as store, RelayApp(config) as relay:
        for flags in (("--data", "r", "--url", f"https://{relay.address}"), ("--data", "r"), ()):
            assert (await run_here(main, *check, *flags)).code == 0
        (other := tmp_path / "other").mkdir()
        (other / NEW_KEY_FILE).write_bytes(new_key())
        await open_own_certificate(other, store, ["localhost"], time.time)
        await until(lambda: b'code="tls_key_replaced"' in relay.metrics.text())
        assert (await run_here(main, *check, "--data", "r")).code == 1
    async with RelayApp(config) as restarted:
        assert restarted.tls_pin != relay.tls_pin
        assert (await run_here(main, *check, "--data", "r")).code == 0


async def test_no_guessing(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)

    async def error_of(*words: str) -> str:
        ended = await run_here(main, *words)
        assert ended.code == 2
        return ended.err

    assert "cannot be read" in await error_of("invite", "--config", "missing.toml")
    assert "give --config or --url" in await error_of("status", "--data", "missing")
    for name, error in (("a", "confirm the directory with --data a"), ("b", "(a, b): choose one with --data")):
        (tmp_path / name).mkdir()
        write_location(RelayConfig(data_folder=Path(name)), 1, 0)
        assert error in await error_of("restore", "saved", "--replace")
