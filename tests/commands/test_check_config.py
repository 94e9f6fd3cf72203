"""`rmb-peer check-config`: what holds, and what would keep a gateway from starting."""

import tomllib
from pathlib import Path

import pytest

from rmb_peer.cli import main
from rmb_peer.commands.run import load_gateway
from rmb_peer.gateway.configuration.config import GatewayConfig, config_of
from rmb_peer.protocol.errors import BadRequest
from tests.support.processes import exit_code

SEED = "0x" + "11" * 32


@pytest.fixture(autouse=True)
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The current folder, without variables of ours."""
    for name in ("REDIS", "RELAY", "REGISTRY", "SUBSTRATE", "KEY_TYPE", "MNEMONIC", "RELAY_TICKET"):
        monkeypatch.delenv(f"RMB_{name}", raising=False)
    monkeypatch.chdir(tmp_path)
    (tmp_path / "me").write_text(SEED)
    (tmp_path / "me").chmod(0o600)
    (tmp_path / "bad").write_text("hidden words of a friend")
    return tmp_path


def test_it_shows_what_holds(folder: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> None:
    """Values with their origins, and no secret."""
    monkeypatch.setenv("RMB_RELAY", '"wss://a.example.org"')
    monkeypatch.setenv("RMB_REDIS", "")
    (folder / "gateway.toml").write_text('mnemonic-file = "me"\nredis = "redis://:hid#den@h:1/0"\nrelay = "ws://b"\n')
    assert main(["check-config", "--config", "gateway.toml", "--workers", "2"]) == 0
    text = capsys.readouterr().out
    assert "hid" not in text and "11" * 32 not in text
    lines = text.splitlines()
    assert 'redis = "redis://:***@h:1/0"  # gateway.toml' in lines
    assert 'relay = ["wss://a.example.org"]  # environment' in lines
    assert "workers = 2  # arguments" in lines
    assert "# registry =" in lines


@pytest.mark.parametrize(("line", "warns"), [('own-sites = ""', True), ('own-sites = "deny"', False), ("", False)])
def test_a_gateway_starts_with_an_empty_own_sites_but_warns(line, warns, folder, capsys) -> None:
    (file := folder / "gateway.toml").write_text(f'mnemonic-file = "me"\n{line}')
    load_gateway({"config": file}, None)
    assert ("empty own-sites" in capsys.readouterr().err) is warns


@pytest.mark.parametrize("key", ["name", "registry", "ca-file", "http", "direct-listen", "redis-replicas"])
def test_an_empty_setting_is_shown_as_empty(key, folder, capsys) -> None:
    (folder / "gateway.toml").write_text(f'mnemonic-file = "me"\n{key} = ""')
    assert main(["check-config", "--config", "gateway.toml"]) == 0
    again = config_of([("file", tomllib.loads(capsys.readouterr().out))])
    assert again == GatewayConfig(mnemonic_file=folder / "me")


def test_what_it_shows_is_a_file(capsys: pytest.CaptureFixture[str]) -> None:
    """Read again, it means the same."""
    words = ["--mnemonic-file", "me", "--relay", "ws://a", "--relay", "ws://b", "--http", "9100", "-s", "wss://n", "-d"]
    assert main(["check-config", *words]) == 0
    again = config_of([("file", tomllib.loads(capsys.readouterr().out))])
    assert again == GatewayConfig(
        mnemonic_file=Path("me"), relay=("ws://a", "ws://b"), http="9100", substrate=("wss://n",), debug=1
    )


@pytest.mark.parametrize(
    ("text", "said"),
    [
        ('mnemonic-file = "nowhere"', "cannot read the mnemonic file nowhere"),
        ('mnemonic-file = "bad"', "a mnemonic has 12, 15, 18, 21 or 24 words, this one has 5"),
        ('relay-ticket-file = "nowhere"', "cannot read the ticket file nowhere"),
        ('registry = "file:nowhere.toml"', "nowhere.toml"),
        ('registry = "ftp://x"', "'ftp://x' is not a registry"),
        ('redis = "embedded:x"', "gateway.toml: redis must be embedded or embedded:PORT"),
        ('[bridge.nats]\ncredentials-file = "nowhere"', "there is no credentials file nowhere"),
        ("[bridge]\nnetwrk = 1", "did you mean network?"),
        ('redis = "embedded"\ndata = "bad/below"', "bad is a file"),
        ("key-type =", "is not TOML"),
    ],
)
def test_what_keeps_a_gateway_from_starting(
    folder: Path, text: str, said: str, capsys: pytest.CaptureFixture[str]
) -> None:
    """Exit code 2, one line, nothing else; and nothing of a file that may hold a secret."""
    (folder / "gateway.toml").write_text(text)
    secret = [] if "mnemonic" in text else ["-m", SEED]
    assert exit_code(main, ["check-config", "--config", "gateway.toml", *secret]) == 2
    shown = capsys.readouterr()
    assert shown.out == ""
    assert said in shown.err and "hidden" not in shown.err
    assert shown.err.startswith("rmb-peer check-config: ") and shown.err.count("\n") == 1


@pytest.mark.parametrize(
    "table",
    [
        '[[bridge.publish.buckets]]\nbucket = "b"\nown-sites = "deny"',
        '[bridge]\nAllow = ["@shops:order"]',
        '[bridge.nats]\ncredentials-file = "nowhere"\nhttp = 9100',
        '[group]\nshops = [7]\nown_sites = "deny"',
        '[topic-members]\ndeny = ["7:*"]',
        "[names]\nsealed-only = true",
        '[[forward]]\nlisten = 1\nallow = ["7:*"]',
    ],
)
def test_a_setting_of_the_gateway_inside_a_table_is_rejected(table, folder, capsys) -> None:
    (file := folder / "gateway.toml").write_text(f'mnemonic-file = "me"\n{table}')
    with pytest.raises(BadRequest, match="above the first table"):
        load_gateway({"config": file}, None)
    assert exit_code(main, ["check-config", "--config", "gateway.toml"]) == 2
    assert "above the first table" in capsys.readouterr().err


@pytest.mark.parametrize(
    "table",
    [
        '[bridge]\nhttp = 9100\nstandby = true\nnetwrk = 1\n[bridge.s3]\nca-file = "ca"',
        'bridge.nats.ca-file = "ca"',
        '[group]\nworkers = "7,8"\nown-sites = [7]\n[names]\nrelay = 7',
    ],
)
def test_a_table_may_have_its_own_key_with_the_name_of_a_setting(table, folder) -> None:
    (file := folder / "gateway.toml").write_text(f'mnemonic-file = "me"\n{table}')
    load_gateway({"config": file}, None)


def test_without_a_mnemonic(capsys: pytest.CaptureFixture[str]) -> None:
    """It may come later, from a variable of the service or from a terminal."""
    assert main(["check-config"]) == 0
    assert "no mnemonic is named" in capsys.readouterr().err


def test_an_iroh_relay_that_would_stop_the_gateway_is_rejected(capsys: pytest.CaptureFixture[str]) -> None:
    assert exit_code(main, ["check-config", "--iroh-relay", "x"]) == 2
    assert "iroh-relay: expected the URL" in capsys.readouterr().err


@pytest.mark.parametrize(("path", "warns"), [("", False), ("/", False), ("/2", False), ("/abc", True)])
def test_a_database_that_is_no_number(path: str, warns: bool, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["check-config", "-m", SEED, "--redis", f"redis://host{path}"]) == 0
    assert ("database 0" in capsys.readouterr().err) == warns
