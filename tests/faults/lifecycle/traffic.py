"""The clients and services of all sites, on their Redis lists."""

import json
from contextlib import suppress

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from tests.faults.lifecycle.checker import COMMANDS, Attempt, Probe
from tests.faults.lifecycle.world import COMMAND_S, World

CALL_S, KEEP_S = 20, 3600
LISTS = ("answers", *(f"msgbus.{command}" for command in COMMANDS))


class Traffic:
    """Each message carries its number, by which its arrivals and its outcome are recorded."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._attempts: list[Attempt] = []
        self._clients: dict[str, redis.Redis] = {}

    def send(self, probe: Probe) -> Attempt:
        """Push one message."""
        number, attempt = len(self._attempts), Attempt(probe)
        self._attempts.append(attempt)
        message = {"cmd": probe.command, "dst": probe.destination, "json": number, "ref": str(number), "ret": "answers"}
        message |= {"keep": KEEP_S} if probe.durable else {"exp": CALL_S}
        try:
            self._redis(probe.sender).lpush("msgbus.system.local", json.dumps(message))
        except redis.ConnectionError as error:
            attempt.error = f"not sent: {error}"
        return attempt

    def serve(self) -> None:
        """At each running site, answer the requests and read the responses that wait."""
        for site in self._world.twins.keys() & self._world.servers.keys():
            with suppress(redis.ConnectionError):  # a gateway that has ended is reported elsewhere
                while found := self._redis(site).lmpop(len(LISTS), *LISTS, direction="RIGHT", count=100):
                    for entry in found[1]:
                        self._take(site, found[0], json.loads(entry))

    def close(self) -> None:
        """Close the connections."""
        for client in self._clients.values():
            client.close()

    def _take(self, site: str, source: str, message: dict) -> None:
        if source != "answers":
            self._attempts[message["json"]].arrived.append(site)
            response = {"ref": message["ref"], "dst": message["src"], "json": site}
            self._redis(site).lpush("msgbus.system.reply", json.dumps(response))
        elif error := message.get("err"):
            self._attempts[int(message["ref"])].error = f"error {error['code']}, {error['message']}"
        else:
            self._attempts[int(message["ref"])].answered = True

    def _redis(self, site: str) -> redis.Redis:
        if site not in self._clients:
            path, never = str(self._world.store(site) / "valkey.sock"), Retry(NoBackoff(), 0)
            self._clients[site] = redis.Redis(
                unix_socket_path=path, decode_responses=True, retry=never, socket_timeout=COMMAND_S
            )
        return self._clients[site]
