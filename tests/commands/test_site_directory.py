"""Commands and the SDK take their settings from a site directory."""

import asyncio
import os
from pathlib import Path

import pytest

from rmb_peer.cli import main
from rmb_peer.commands import backup, status, twin
from rmb_peer.commands.shared.site import gateway_config
from rmb_peer.embedded.valkey import EmbeddedValkey
from rmb_peer.gateway.configuration.config import load_site
from rmb_peer.sdk import NotTaken, SyncClient
from rmb_peer.sdk.site_redis import site_redis
from rmb_peer.store.library import open_synchronous_redis

SETTINGS = """\
mnemonic-file = "me.mnemonic"
key-type = "ed25519"
relay = ["ws://127.0.0.1:1"]
relay-ticket-file = "ticket"
redis = "embedded:2"
data = "store"
"""


def make_site(directory: Path, settings: str = SETTINGS, name: str = "gateway.toml") -> Path:
    directory.mkdir(exist_ok=True)
    (directory / name).write_bytes(b"\xef\xbb\xbf" + settings.replace("\n", "\r\n").encode())
    (directory / "me.mnemonic").write_text("0x" + "11" * 32)
    (directory / "me.mnemonic").chmod(0o600)
    return directory


@pytest.fixture(autouse=True)
def site(tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch) -> Path:
    for name in [name for name in os.environ if name.startswith("RMB_")]:
        monkeypatch.delenv(name)
    here = tmp_path_factory.mktemp("s")  # short enough for a socket
    monkeypatch.chdir(here)
    return make_site(here / "rmb-gateway")


def test_a_site_does_not_use_the_files_of_the_working_directory(site: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    other = make_site(site.parent / "other", SETTINGS + 'registry = "file:twins.toml"\n')
    (site / "store").mkdir()
    monkeypatch.chdir(site)
    config = load_site(other)
    assert (config.mnemonic_file, config.data) == (other / "me.mnemonic", other / "store")
    assert config.registry == f"file:{other}/twins.toml"


def test_paths_relative_to_the_working_directory_keep_working(site: Path) -> None:
    other = make_site(site.parent / "etc", name="mine.toml")
    assert load_site(other / "mine.toml").data == other / "store"
    (other / "me.mnemonic").rename("me.mnemonic")
    (other / "mine.toml").rename(other / "gateway.toml")
    assert (load_site(other).mnemonic_file, load_site(other).data) == (Path("me.mnemonic"), Path("store"))


def test_the_order_of_sources(site: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    assert site_redis() == f"unix://{site}/store/valkey.sock"
    monkeypatch.setenv("RMB_CONFIG", str(make_site(Path("a"), 'redis = "redis://a"')))
    assert site_redis() == "redis://a"
    named = make_site(Path("b"), 'redis = "redis://b"') / "gateway.toml"
    assert site_redis(config=named) == "redis://b"
    monkeypatch.setenv("RMB_REDIS", "redis://c")
    assert site_redis(config=named) == "redis://c"
    assert site_redis("redis://d", named) == "redis://d"
    assert site_redis("embedded:7") == "redis://127.0.0.1:7"


def test_the_file_of_another_program_is_no_site(site: Path) -> None:
    Path("gateway.toml").write_text('redis = "redis://elsewhere"')
    assert gateway_config({}) == site / "gateway.toml"


@pytest.mark.parametrize("flags", ["relay", "registry", "substrate", "mnemonic redis", "mnemonic_file data"])
def test_flags_for_another_gateway_leave_the_site_alone(site: Path, flags: str) -> None:
    assert gateway_config(dict.fromkeys(flags.split(), "x")) is None
    make_site(site, "redis = ")
    assert gateway_config(dict.fromkeys(flags.split(), "x")) is None


@pytest.mark.parametrize(
    "flags",
    [
        {"mnemonic": "x"},
        {"redis": "redis://x"},
        {"mnemonic_file": "x", "redis": "embedded:2"},
        {"mnemonic_file": "x", "relay": ["ws://127.0.0.1:1"]},
        {"registry": "http://127.0.0.1:1"},
    ],
)
def test_a_single_setting_only_overrides_that_of_the_site(site: Path, flags: dict[str, object]) -> None:
    assert gateway_config(flags) == site / "gateway.toml"


@pytest.mark.parametrize("flags", [[], ["--config", "rmb-gateway"], ["--redis", "embedded:2"]])
def test_backup_and_restore_use_the_data_of_the_site(site: Path, flags: list[str]) -> None:
    assert backup.place_of(backup.build_parser().parse_args(["file", *flags])) == (None, site / "store")


def test_the_ticket_goes_only_to_the_relays_of_the_site(site: Path) -> None:
    def parsed(*flags: str) -> tuple[object, ...]:
        found = twin.build_parser().parse_args(["show", "1", *flags])
        return found.mnemonic_file, found.key_type, found.relay_ticket_file

    assert parsed() == parsed("--relay", "ws://127.0.0.1:1") == (site / "me.mnemonic", "ed25519", site / "ticket")
    assert parsed("--relay", "ws://127.0.0.1:3") == (None, "sr25519", None)
    assert parsed("--relay", "ws://127.0.0.1:3", "--config", str(site)) == (site / "me.mnemonic", "ed25519", None)


@pytest.mark.slow
async def test_a_restored_site_is_used_by_the_sdk(site: Path, capsys: pytest.CaptureFixture[str]) -> None:
    server = await EmbeddedValkey.start(site / "store")
    try:
        with open_synchronous_redis(server.url, answer_s_max=30) as redis:
            redis.lpush("orders", "one")
        assert await asyncio.to_thread(main, ["backup", "saved"]) == 0
    finally:
        await server.stop()
    other = make_site(site.parent / "other")
    assert await asyncio.to_thread(main, ["restore", "saved", "--config", "other"]) == 0
    assert f"data directory {other}/store" in capsys.readouterr().out
    server = await EmbeddedValkey.start(other / "store")
    try:
        with open_synchronous_redis(server.url, answer_s_max=30) as redis:
            assert redis.llen("orders") == 1
        with SyncClient(config=other) as client, pytest.raises(NotTaken):
            await asyncio.to_thread(client.call, 1, "echo", timeout_s=1)
    finally:
        await server.stop()


def test_status_asks_whether_the_gateway_runs(capsys: pytest.CaptureFixture[str]) -> None:
    assert status.main([]) == 5
    assert "Is the gateway running?" in capsys.readouterr().err


@pytest.mark.parametrize("command", ["status", "keys show", "dead list", "service show"])
@pytest.mark.parametrize("text", ["redis = ", 'mnemonic = "x"'])
def test_a_broken_file_is_named(site: Path, command: str, text: str, capsys: pytest.CaptureFixture[str]) -> None:
    make_site(site, text)
    with pytest.raises(SystemExit, match="2"):
        main(command.split())
    assert "rmb-gateway/gateway.toml" in capsys.readouterr().err
