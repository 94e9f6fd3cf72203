"""The programs of the four sites. They use only the documented Redis lists, and keep their record outside Redis."""

import asyncio
import base64
import json
from contextlib import aclosing
from itertools import count
from typing import Any

from tests.faults.partners.checker import ALWAYS, NO_RULE, NOT_SHARED, SOMETIMES, Delivery, Flow, Message
from tests.faults.partners.world import CLOSED, OPEN, SITES, World
from tests.faults.programs_side import RETURNS, connect, exchange, key_of, payload_of, response_to

STEP_S = 0.5
"""Each step sends one message of each flow that may cross, and of one of the others."""

EXPIRES_S = 20
KEEP_S = {ALWAYS: 86400, SOMETIMES: 30, NO_RULE: 30, NOT_SHARED: 5}
"""A durable message that cannot cross may wait this long for its error."""

_POPS = dict.fromkeys((RETURNS, f"msgbus.{OPEN}", f"msgbus.{CLOSED}"), 10**6)


def _name_at(viewer: str, site: str) -> str:
    return site if SITES[site] == SITES[viewer] else f"{site}@{SITES[site]}"


FLOWS = [
    Flow(sender, receiver, _name_at(receiver, sender), access, is_durable, by_id)
    for one, other, access, by_id in (
        ("warehouse", "purchasing", ALWAYS, False),
        ("warehouse", "branch", SOMETIMES, False),
        ("warehouse", "purchasing", NO_RULE, False),
        ("vault", "purchasing", NOT_SHARED, False),
        ("vault", "purchasing", NOT_SHARED, True),
    )
    for sender, receiver in ((one, other), (other, one))
    for is_durable in (False, True)
]
CROSSING = [flow for flow in FLOWS if flow.access in (ALWAYS, SOMETIMES)]


class Traffic:
    """Sends the messages of `flows`, which the campaign changes, and responds to every request."""

    def __init__(self, world: World) -> None:
        self.flows: list[Flow] = []
        self._world, self._history = world, world.history
        self._numbers = count()

    async def run(self, site: str) -> None:
        """Work until cancelled."""
        responses: list[tuple[str, str]] = []
        async with aclosing(connect(self._world.ports[site])) as redis:
            for step in count():
                own = [flow for flow in self.flows if flow.sender == site]
                others = [flow for flow in own if flow not in CROSSING]
                due = [flow for flow in own if flow in CROSSING or flow == others[step % len(others)]]
                pushes = [*responses, *(("msgbus.system.local", self._request(flow)) for flow in due)]
                responses = []
                for name, fields in await exchange(redis, "faults", step, pushes, _POPS):
                    if name == RETURNS:
                        self._record_outcome(fields)
                    else:
                        self._record_delivery(site, fields)
                        responses.append(("msgbus.system.reply", json.dumps(response_to(fields))))
                await asyncio.sleep(STEP_S)

    def works(self, flows: list[Flow], since_s: float) -> bool:
        """Whether each of these flows has had a response to a message that was sent after this time."""
        messages = self._history.messages.values()
        return set(flows) <= {one.flow for one in messages if one.sent_s > since_s and None in one.outcomes}

    def _request(self, flow: Flow) -> str:
        key = f"{flow.sender}:{next(self._numbers)}"
        self._history.messages[key] = Message(flow, self._world.now())
        fields = {
            "ver": 1, "ref": key, "cmd": CLOSED if flow.access == NO_RULE else OPEN, "exp": EXPIRES_S, "now": 0,
            "dst": [self._world.twins[flow.receiver] if flow.by_id else _name_at(flow.sender, flow.receiver)],
            "dat": base64.b64encode(payload_of(key)).decode(), "ret": RETURNS,
        }  # fmt: skip
        return json.dumps(fields | ({"keep": KEEP_S[flow.access]} if flow.is_durable else {}))

    def _record_delivery(self, site: str, request: dict[str, Any]) -> None:
        if message := self._history.messages.get(key := key_of(request["dat"])):
            message.deliveries.append(Delivery(self._world.now(), site, request.get("src_name")))
            self._history.arrivals.append(key)
        else:
            self._history.damaged.append(request["ref"])

    def _record_outcome(self, fields: dict[str, Any]) -> None:
        message, error = self._history.messages.get(fields["ref"]), fields["err"]
        if message is None or not (error or key_of(fields["dat"]) == fields["ref"]):
            self._history.damaged.append(str(fields["ref"]))
        else:
            message.outcomes.append(error and f"{error['code']} {error['message']}")
