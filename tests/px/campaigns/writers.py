"""Programs that write to members' sockets and read there, and remember what they were told and when."""

import asyncio
import random
import time
from contextlib import asynccontextmanager, suppress
from itertools import count

from tests.px.campaigns.cluster import Member, outputs_of
from tests.px.campaigns.verdict import findings
from tests.px.history import Operation, is_linearizable
from tests.support.waiting import PATIENCE_S, until

WINDOW = 4
PACE_S = 0.05


class Writers:
    """Each hands every message to two members at once, and to others until one answers."""

    def __init__(self, members: list[Member]) -> None:
        self.members = members
        self.confirmed: dict[bytes, int] = {}
        self.history: list[Operation] = []
        self.going = True

    async def more(self) -> None:
        """Wait until messages are confirmed that were handed in after this call."""
        now_s = time.monotonic()
        await until(lambda: any(not one.reads and one.begin > now_s for one in self.history[-50:]))

    async def judge(self, members: list[Member]) -> None:
        print(f"{len(self.confirmed)} messages, {len(self.history) - len(self.confirmed)} reads")
        assert findings(await outputs_of(members), set(self.confirmed), self.confirmed) == []
        assert is_linearizable(self.history)

    async def write(self, name: str) -> None:
        for first in count(1, WINDOW):
            questions = [{"id": name, "seq": seq, "data": f"{name} {seq}"} for seq in range(first, first + WINDOW)]
            begin_s = time.monotonic()
            while any(question["data"].encode() not in self.confirmed for question in questions):
                await asyncio.gather(*(self._ask(one, questions, begin_s) for one in random.sample(self.members, 2)))
                await asyncio.sleep(PACE_S)
            if not self.going:
                return

    async def _ask(self, member: Member, questions: list[dict], begin_s: float) -> None:
        with suppress(OSError, EOFError):
            async with asyncio.timeout(1), member.socket() as ask:
                for answer in await ask(*questions):
                    if "number" in answer:
                        data = f"{questions[0]['id']} {answer['seq']}".encode()
                        if data not in self.confirmed:
                            self.history.append(Operation(begin_s, time.monotonic(), answer["number"]))
                        assert self.confirmed.setdefault(data, answer["number"]) == answer["number"] > 0

    async def read(self) -> None:
        while self.going:
            begin_s = time.monotonic()
            if "number" in (answer := await random.choice(self.members).ask({"read": True})):
                self.history.append(Operation(begin_s, time.monotonic(), answer["number"], reads=True))
            await asyncio.sleep(PACE_S)


@asynccontextmanager
async def writing(members: list[Member]):
    """Three writers and a reader; the order moves before the block and after it."""
    writers = Writers(members)
    async with asyncio.timeout(None) as limit, asyncio.TaskGroup() as tasks:
        for work in (*map(writers.write, "abc"), writers.read()):
            tasks.create_task(work)
        await writers.more()
        yield writers
        await writers.more()
        writers.going = False
        limit.reschedule(asyncio.get_running_loop().time() + PATIENCE_S)
