"""A handler's long error keeps its last line on the way to the pages of both sites."""

import json
import os

import pytest

from rmb_peer.commands.serving.program import STDERR_TAIL_BYTES, run_program
from rmb_peer.gateway.monitoring.status_source import GatewaySource
from rmb_peer.protocol.cancellation import CANCELLED
from rmb_peer.protocol.errors import BadRequest
from rmb_peer.queues import keys
from rmb_peer.queues.records.journal import Journal, error_fields
from rmb_peer.runtime.display.error_text import abridged
from tests.gateway.stories.steps import sites
from tests.support.stepped.stories import eventually, story

LAST = "JSONDecodeError: Expecting value"
TRACEBACK = "Traceback:\n" + '  File "script.py", line 1\n' * 200 + LAST


@pytest.mark.parametrize(
    ("text", "kept"),
    [
        ("short\nerror", "short\nerror"),
        ("one line that is too long", "one line that is to…"),
        ("first line\nsecond line\nError\n", "first line\nse…\nError"),
        ("first line\nError: with a long text", "fir…\nError: with a …"),
        ("a\nError: with a long text", "a\nError: with a lon…"),
    ],
)
def test_a_cut_error_keeps_its_beginning_and_its_last_line(text, kept):
    assert abridged(text, 20) == kept


def test_repeated_cuts_keep_it_too():
    text = abridged(f"failed: {abridged(TRACEBACK, 1000)}; check it", 300)
    assert text.startswith("failed: Traceback") and text.endswith(f"…\n{LAST}; check it") and len(text) == 300


async def test_serve_marks_where_it_has_cut():
    program = ["sh", "-c", "cat >&2"]
    result = await run_program(
        program, TRACEBACK.encode(), {b"PATH": os.defpath.encode()}, timeout_s=None, output_bytes_max=None
    )
    assert result.complaint.startswith("…") and result.complaint.endswith(LAST)
    assert len(result.complaint.encode()) == STDERR_TAIL_BYTES


def test_the_chart_counts_the_errors_of_local_services():
    journal = Journal()
    for error in ((None, ""), (1, "a bug"), (1, "a bug"), (CANCELLED, "cancelled")):
        journal.note("u", "reply-taken", **error_fields(*error))
    assert journal.error_responses == 2


@story
async def test_both_sites_show_the_last_line(network):
    hq, shop = await sites(network, "hq", "shop")
    await hq.send("shop", "price", json=1, key="k", keep=3600, one_way=True)
    request = json.loads(await eventually(lambda: shop.redis.rpop("msgbus.price")))
    response = {"ver": 1, "ref": request["ref"], "dst": request["src"], "dat": "", "now": 0}
    await shop.redis.lpush(request["ret"], json.dumps(response | {"err": {"code": 1, "message": TRACEBACK}}))
    await eventually(lambda: hq.redis.xlen(keys.DEAD))
    for site in (hq, shop):
        source = GatewaySource(None, site.config.redis).source()

        async def has_it(source=source):
            return f"…\n{LAST}" in (await source.find("k"))["headline"]

        await eventually(has_it)
    source = GatewaySource(None, hq.config.redis).source()
    (row,) = (await source.messages({"site": "shop", "command": "price"}))["table"].rows
    assert (row[0].text, row[3].text, f"…\n{LAST}" in row[5].text) == ("k", "failed", True)
    for wanted in ({"state": "lost"}, {"older_than_s": "long"}, {"older_than_s": "nan"}):
        with pytest.raises(BadRequest):
            await source.messages(wanted)
