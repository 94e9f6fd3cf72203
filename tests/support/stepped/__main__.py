"""Runs one story: `python -m tests.support.stepped FOLDER MODULE TEST PARAMETERS`."""

import ast
import asyncio
import importlib
import sys
import traceback
from contextlib import AsyncExitStack
from pathlib import Path

from tests.support.stepped.clock import Clock, Loop


async def tell(clock: Clock, module: str, name: str, parameters: str) -> None:
    # Only now, because the product binds clocks as default arguments.
    from tests.support.network import Network
    from tests.support.stepped.servers import share_clock

    share_clock(clock)
    test = getattr(importlib.import_module(module), name)
    async with AsyncExitStack() as stack:
        try:
            await test.story(Network(clock.file.parent, stack), **ast.literal_eval(parameters))
        except AssertionError as error:
            *_, (frame, _) = traceback.walk_tb(error.__traceback__)
            error.add_note(f"with {frame.f_locals}"[:4000])
            raise


def main(folder: str, *story: str) -> None:
    clock = Clock(Path(folder) / "clock")
    importlib.import_module("tests.support.stepped.stepped_time")
    with asyncio.Runner(loop_factory=lambda: Loop(clock)) as runner:
        runner.run(tell(clock, *story))


if __name__ == "__main__":
    main(*sys.argv[1:])
