"""The flags that name a message by its key, and what `cancel` says without a gateway that knows them."""

import asyncio
import json
from types import SimpleNamespace

import pytest

from rmb_peer.cli import main
from rmb_peer.commands.cancel import _without_response
from rmb_peer.queues import keys
from rmb_peer.queues.codec.cancel_messages import CancelResult, confirmation_json
from tests.support.ports import CLOSED
from tests.support.processes import run_here
from tests.support.waiting import PATIENCE_S

CANCEL = ("cancel", "--site", "lisbon", "--key", "k")


@pytest.mark.parametrize(
    ("line", "advice"),
    [
        ("send lisbon remind --replace", "give its key"),
        ("send lisbon remind --supersede", "give its key"),
        ("send lisbon remind --key k --supersede --replace", "not allowed with"),
        ("cancel u-1 --in-order", "needs --site and --key"),
        ("cancel --site lisbon --in-order", "needs --site and --key"),  # it must not cancel all
        ("cancel --key k", "needs --site"),
        ("cancel u-1 --site lisbon --key k", "no UID"),
        ("cancel --site lisbon --key=", "1 to 256 bytes"),  # an unset variable must not cancel all
        ("cancel --site lisbon --key k --dry-run", "combined with --dry-run"),
        ("cancel --site lisbon --key k --scheduled", "combined with --scheduled"),
        ("cancel --site @shops", "needs --key"),
        ("cancel --site @shops --scheduled", "needs --key"),
        ("where order-1 --site lisbon", "as --key"),
        ("where order-1 --state open", "as --key"),
        ("where --state lost", "choose open, all, or from waiting"),
        ("where --state open --limit -1", "a number of rows"),
        ("where --key=", "1 to 256 bytes"),
    ],
)
async def test_wrong_usage_is_explained(line, advice):
    ended = await run_here(main, *line.split(), "-r", f"redis://127.0.0.1:{CLOSED}")
    assert (ended.code, advice in ended.err) == (2, True), ended.err


async def test_a_silent_gateway_may_be_busy(redis_url, redis):
    ended = await run_here(main, *CANCEL, "--timeout", "0.01", "-r", redis_url)
    assert (ended.code, b"it is busy or stopped" in ended.out) == (3, True)
    assert await redis.llen(keys.CANCELLATIONS) == 1


async def test_a_gateway_that_cannot_cancel_by_key_is_named(redis_url, redis):
    async def reject():
        _, entry = await redis.brpop([keys.CANCELLATIONS], PATIENCE_S)
        await redis.lpush(json.loads(entry)["confirm"], confirmation_json([CancelResult(None, None, "invalid")]))

    ended, _ = await asyncio.gather(run_here(main, *CANCEL, "--timeout", str(PATIENCE_S), "-r", redis_url), reject())
    assert (ended.code, "too old for this library" in ended.err) == (1, True)


@pytest.mark.parametrize("command", ["cancel", "where"])
async def test_a_group_that_cannot_be_listed_is_not_taken_for_a_missing_message(redis_url, redis, command):
    ended = await run_here(main, command, "--site", "@shops", "--key", "k", "-r", redis_url)
    assert (ended.code, "name the sites of @shops" in ended.err) == (2, True)
    assert not await redis.exists(keys.CANCELLATIONS)


def test_the_group_of_a_message_that_has_ended_is_no_site_to_tell():
    taken = SimpleNamespace(code="taken", fields={"dst": ["@shops"], "cmd": "remind"})
    assert _without_response(SimpleNamespace(events=[taken])) == ([], "remind")
