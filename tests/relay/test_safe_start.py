"""A relay is open to strangers only if its operator has said so."""

import aiohttp
import pytest

from relay.cli import main
from relay.network_start import settled
from relay.settings.flags import parse_arguments
from relay.start_failed import StartFailed
from relay.store import keys
from tests.commands.conftest import redis  # noqa: F401
from tests.support.named_network import named_relay, relay_on
from tests.support.processes import run_here
from tests.support.programs import RelayProgram, running
from tests.support.services import valkey
from tests.support.waiting import until

# ruff: noqa: F811
STRANGER = {"X-Forwarded-For": "192.0.2.1"}
PUBLIC = ["--domain relay.test", "--listen :8080", "--domain localhost relay.test --listen 127.0.0.1:8080"]


async def host_of(flags, redis):
    config, _ = await settled(parse_arguments(flags.split(), raises=True), redis)
    return config.listen_host


async def metrics_status(address, headers):
    async with aiohttp.request("GET", f"http://{address}/metrics", headers=headers) as response:
        return response.status


@pytest.mark.parametrize(
    ("flags", "host"),
    [
        ("", "127.0.0.1"),
        ("--domain localhost:8080", "127.0.0.1"),
        ("--domain [::1]:80 --listen [::1]:80", "::1"),
        ("--admission open", "::"),
        ("--network acme", "::"),
        ("--domain relay.test --substrate wss://chain.test", "::"),
        ("--domain relay.test --registry https://first.test", "::"),
    ],
)
async def test_where_a_new_relay_listens(redis, flags, host):
    assert await host_of(flags, redis) == host


@pytest.mark.parametrize("flags", PUBLIC)
async def test_a_new_public_relay_asks_for_a_choice(redis, flags):
    with pytest.raises(StartFailed, match="who may use it: --network NAME"):
        await host_of(flags, redis)
    assert not await redis.dbsize()


@pytest.mark.parametrize("flags", ["", *PUBLIC[:2]])
async def test_the_data_of_an_earlier_release_stays_public_with_a_warning(redis, flags, caplog):
    await redis.set(keys.IDENTITY, "00" * 32)
    assert [await host_of(flags, redis) for _ in range(2)] in (["::"] * 2, [""] * 2)
    assert "any twin may connect" in caplog.text


@pytest.mark.slow
async def test_a_run_on_loopback_gives_no_exemption_even_after_redis_was_emptied(tmp_path):
    async with valkey(tmp_path) as (server, redis):
        async with relay_on(redis, server.url, tmp_path):
            await redis.flushall()
        assert await redis.exists(keys.ABOUT)
        with pytest.raises(StartFailed, match="--network NAME"):
            await host_of(PUBLIC[0], redis)


@pytest.mark.slow
async def test_a_reload_opens_the_relay_and_its_metrics_only_on_purpose(tmp_path):
    (file := tmp_path / "relay.toml").write_text('admission = "ticket"')
    relay = RelayProgram(tmp_path / "relay", "--config", str(file))
    async with running(relay):

        async def reload(text):
            file.write_text(text)
            ended = await run_here(main, "reload", "--config", str(file))
            return ended.code == 0, await metrics_status(f"127.0.0.1:{relay.port}", STRANGER)

        await until(lambda: reload('admission = "ticket"'), equals=(True, 401))
        assert await reload("") == (False, 401)
        assert await reload('admission = "open"') == (True, 200)


@pytest.mark.slow
async def test_remote_clients_of_a_private_relay_need_the_token_for_metrics(tmp_path, monkeypatch):
    async with named_relay(tmp_path) as relay:
        (config := tmp_path / "relay.toml").write_text(f'redis = "{relay.redis_url}"')
        token = (await run_here(main, "status", "--token", "--config", str(config))).out.decode()
        assert (await run_here(main, "status", "--token", "--redis", relay.redis_url)).out.decode() == token
        bearer = {"Authorization": f"Bearer {token.strip()}"}
        assert [await metrics_status(relay.name, one) for one in ({}, STRANGER, STRANGER | bearer)] == [200, 401, 200]

        monkeypatch.setattr("relay.http.admin.is_local_request", lambda *_: False)
        status = ("status", "--interval-s=0", f"--url=http://{relay.name}")
        assert "--status-token-file" in (await run_here(main, *status)).err
        assert (await run_here(main, *status, f"--config={config}")).code == 0
        (file := tmp_path / "token").write_text(token)
        assert (await run_here(main, *status, f"--status-token-file={file}")).code == 0


@pytest.mark.ci_rows("flags1-401")
@pytest.mark.slow
@pytest.mark.parametrize(("flags", "status"), [(["--network=acme", "--public-metrics=all"], 200), ([], 401)])
async def test_a_network_has_public_metrics_only_on_request_even_without_its_flag(tmp_path, flags, status):
    async with valkey(tmp_path) as (server, redis):
        async with relay_on(redis, server.url, tmp_path, "--network=acme", "--tls=off"):
            pass
        async with relay_on(redis, server.url, tmp_path, "--tls=off", *flags) as relay:
            assert await metrics_status(relay.name, STRANGER) == status


def test_the_printed_settings_of_an_earlier_release_still_open(tmp_path):
    (file := tmp_path / "relay.toml").write_text('public-metrics = "no-partners"')
    assert parse_arguments(["--config", str(file)], raises=True).operating.public_metrics == "auto"
