"""`rmb-peer bridge`: its flags, and the status that people read."""

import asyncio
import json
import time

import pytest

from rmb_peer.bridges.state.positions import STATUS, open_positions
from rmb_peer.commands import bridge
from rmb_peer.commands.bridge.status import print_buckets
from tests.support.ports import CLOSED

ENTRY = {
    "source": "twin 12", "subject": "plant.>", "stream": "PLANT", "positions": {"PLANT": 7}, "behind_messages": 0,
    "behind_s": 0, "last_message_s_ago": 1, "last_error": "", "skipped": {"total": 0, "latest": []},
}  # fmt: skip
LINK = {"is_open": True, "round_trip_ms": 12, "last_error": ""}
NO_LINK = {"is_open": False, "round_trip_ms": None, "last_error": "twin 12 does not answer at 10.0.0.5:4711"}


@pytest.fixture
def config(tmp_path):
    file = tmp_path / "gateway.toml"
    file.write_text(f"redis = 'embedded'\ndata = '{tmp_path}'\n[bridge]\ndirect-listen = 'nowhere:'\n")
    return str(file)


def test_flags_win_over_the_file(config, capsys):
    for words in ([], ["--direct-listen", "here:"], ["--direct-listen", ":0", "--iroh-relay", "x"]):
        assert bridge.main(["--config", config, *words]) == 2
    first, second, third = capsys.readouterr().err.splitlines()
    assert "bridge.direct-listen: invalid address 'nowhere:'" in first
    assert "bridge.direct-listen: invalid address 'here:'" in second
    assert "bridge.iroh-relay: expected the URL of an iroh relay" in third


def test_variables_win_over_the_file(config, tmp_path, capsys, monkeypatch):
    """As for the gateway, whose file it is."""
    monkeypatch.setenv("RMB_REDIS", "'embedded'")
    file = tmp_path / "gateway.toml"
    file.write_text(f"redis = 'redis://127.0.0.1:{CLOSED}'\ndata = '{tmp_path}'\n")
    assert bridge.main(["status", "--config", config]) == 1
    assert "no bridge runs with this file" in capsys.readouterr().err
    monkeypatch.setenv("RMB_REDIS", "")
    assert bridge.main(["status", "--config", config]) == 1
    assert f"cannot use Redis at redis://127.0.0.1:{CLOSED}: " in capsys.readouterr().err


@pytest.mark.parametrize(
    ("link", "way"),
    [
        (LINK, "direct link, 12 ms"),
        (NO_LINK, "relay"),
        (None, "relay"),
        (LINK | {"carrier": "relays", "carrier_reason": "faster"}, "relay (faster)"),
    ],
)
def test_the_status_says_which_way_is_taken(config, tmp_path, capsys, link, way):
    status = {
        "time_s": time.time(), "twin": 7, "author": "ab" * 32, "relay": True, "nats": "", "published": [],
        "buckets": {"published": [], "subscribed": []},
        "subscribed": [ENTRY | {"direct_link": link}], "problems": [],
    }  # fmt: skip

    async def keep():
        async with open_positions(None, tmp_path) as positions:
            await positions.save(STATUS, json.dumps(status))

    asyncio.run(keep())
    assert bridge.main(["status", "--config", config, "--direct-listen", ":0"]) == 0
    (line,) = [line for line in capsys.readouterr().out.splitlines() if "plant.>" in line]
    assert f"from twin 12  {way}  " in line


BUCKET = {
    "source": "twin 12", "bucket": "reports", "local_bucket": "reports", "objects": 3, "bytes": 3 << 30, "wanted": 1,
    "wanted_bytes": 1 << 30, "left_out": 0, "percent": 75.0, "bytes_per_s": 5 << 20, "remaining_s": 205,
    "is_complete": False, "on_its_way": None, "carrier": "direct link", "last_error": "",
}  # fmt: skip


def test_the_status_says_how_far_buckets_are(capsys):
    """Percent, rate and remaining time."""
    published = {"bucket": "out", "readers": [7], "objects": 2, "bytes": 10, "hashing": 0, "last_error": ""}
    print_buckets({"published": [published], "subscribed": [BUCKET]})
    offered, wanted = capsys.readouterr().out.splitlines()[1:]
    assert "twins 7" in offered
    for words in ("3 (3.0 GiB), 75 %", "1 (1.0 GiB)", "5.0 MiB/s, 3 min left"):
        assert words in wanted


@pytest.mark.parametrize(
    ("fields", "pending"),
    [
        ({"wanted": 0}, "nothing"),
        ({"wanted": 0, "last_error": "no answer"}, "nothing known"),
        ({"wanted": 0, "to_delete": 2, "last_error": "no answer"}, "2 to delete"),
        ({"to_delete": 2}, "1 (1.0 GiB), 2 to delete"),
    ],
)
def test_the_status_says_what_is_pending(fields, pending, capsys):
    print_buckets({"published": [], "subscribed": [BUCKET | fields]})
    assert f"  {pending}  " in capsys.readouterr().out


def test_sync_needs_a_bucket(config, tmp_path, capsys):
    (tmp_path / "gateway.toml").write_text(f"redis = 'embedded'\ndata = '{tmp_path}'\nmnemonic = 'x'\n")
    assert bridge.main(["sync", "--config", config, "-m", "0x" + "12" * 32]) == 2
    assert "no bucket is subscribed" in capsys.readouterr().err
