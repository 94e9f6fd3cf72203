"""A rate limit that holds a sender back is shown with its flag."""

import asyncio

import pytest

from relay import throttling
from relay.commands.status import main
from relay.limits.settings import LimitSettings
from rmb_peer.runtime.token_bucket import Rate
from tests.support.relay import Directory, receive, relay, request, send


def test_bursts_are_not_reported_and_overlapping_pauses_count_once(caplog):
    one = throttling.Throttling()
    assert not any(one.note(now_s, 0.5, "slow") for now_s in (0, 10, 20))
    assert all(one.note(now_s, 2, "slow") for now_s in range(100, 199))
    assert (one.total_s, caplog.messages) == (100, ["slow"] * 2)


@pytest.mark.ci_rows("messages-rate0")
@pytest.mark.slow
@pytest.mark.parametrize(("name", "rate"), [("messages", Rate(200, 5)), ("bytes", Rate(20_000, 500))])
async def test_the_status_and_the_log_name_the_setting(tmp_path, monkeypatch, caplog, capsys, name, rate):
    monkeypatch.setattr(throttling, "NOTABLE_S", 0)
    limits = LimitSettings(**{f"rate_{name}": rate}, slow_s_max=60.0)
    async with relay(tmp_path, Directory(7, 9), limits=limits) as bed, bed.client(9) as other, bed.client(7) as client:
        for number in range(50):
            await send(client, request(7, 9, f"u{number}"))
        for _ in range(50):
            await receive(other)
        await asyncio.to_thread(main, ["--url", bed.http, "--interval-s", "0"])
    assert f"by --rate-{name} for" in capsys.readouterr().out
    logged = [record.fields for record in caplog.records if "throttles" in record.message]
    assert logged == [{"setting": f"--rate-{name}", "twin": 7}]
