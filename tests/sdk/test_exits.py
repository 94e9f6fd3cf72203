"""`sys.exit()` in a task of a handler ends a request at most; anywhere else it ends the program."""

import asyncio
import sys

import pytest
import uvloop

from rmb_peer.sdk.handling import Command, Request
from tests.support.waiting import PATIENCE_S

REQUEST = Request("7", "x", b"", None, None, "u", 0)


async def exits():
    sys.exit(3)


async def gathers(request):
    await asyncio.gather(exits())


async def nests(request):
    await asyncio.create_task(asyncio.wait_for(exits(), PATIENCE_S))


async def groups(request):
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(exits())


async def forgets(request):
    asyncio.create_task(exits()).add_done_callback(asyncio.Task.exception)


async def cancels(request):
    asyncio.create_task(exits()).cancel()


@pytest.fixture(params=[asyncio.new_event_loop, uvloop.new_event_loop], ids=["asyncio", "uvloop"])
def runner(request):
    with asyncio.Runner(loop_factory=request.param) as runner:
        yield runner


@pytest.mark.parametrize(
    ("handler", "kind"),
    [(gathers, "SystemExit"), (nests, "SystemExit"), (groups, "ExceptionGroup"), (forgets, None), (cancels, None)],
)
def test_the_service_goes_on(runner, handler, kind):
    """However the task was started."""
    for _ in range(2):
        assert runner.run(Command("x", handler).answer(REQUEST)).error == (
            kind and (500, f"the service failed: {kind}")
        )


def test_the_program_keeps_its_exit_and_its_task_factory(runner):
    """Also after a handler has run."""
    made = []

    def factory(loop, work, **options):
        made.append(work)
        return asyncio.Task(work, loop=loop, **options)

    async def program():
        asyncio.get_running_loop().set_task_factory(factory)
        await Command("x", gathers).answer(REQUEST)
        assert len(made) == 1
        await forgets(None)
        await asyncio.Event().wait()

    with pytest.raises(SystemExit):
        runner.run(program())
