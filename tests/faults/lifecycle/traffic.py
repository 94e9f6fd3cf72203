"""The clients and services of all sites, on their Redis lists."""

import json
import time
from contextlib import suppress

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from tests.faults.lifecycle.checker import COMMANDS, Attempt, Probe
from tests.faults.lifecycle.world import COMMAND_S, Failed, World, is_site

CALL_S, KEEP_S = 20, 3600


class Traffic:
    """Each message carries its number, by which its arrivals and its outcome are recorded."""

    def __init__(self, world: World) -> None:
        self.services = [f"msgbus.{command}" for command in COMMANDS]
        world.while_waiting = lambda: self._read(self.services)  # outcomes wait until the ledger knows of the action
        self._world = world
        self._attempts: list[Attempt] = []
        self._clients: dict[str, redis.Redis] = {}

    def send(self, probe: Probe) -> Attempt:
        """Push one message."""
        number = len(self._attempts)
        attempt = Attempt(probe, sent=time.strftime("%H:%M:%S", time.gmtime()))
        self._attempts.append(attempt)
        message = {"cmd": probe.command, "dst": probe.destination, "json": number, "ref": str(number), "ret": "answers"}
        message |= {"keep": KEEP_S, "exp": KEEP_S} if probe.durable else {"exp": CALL_S}
        try:
            self._redis(probe.sender).lpush("msgbus.system.local", json.dumps(message))
        except redis.ConnectionError as error:
            raise Failed("program-ends", f"{probe.sender} has no Redis: {error}") from error
        return attempt

    def unread(self, site: str) -> list[Attempt]:
        """The messages that the gateway has not taken from its list."""
        entries = self._redis(site).lrange("msgbus.system.local", 0, -1)
        return [self._attempts[json.loads(entry)["json"]] for entry in entries]

    def serve(self) -> None:
        """At each running site, answer the requests and read the responses that wait."""
        self._read(["answers", *self.services])

    def _read(self, lists: list[str]) -> None:
        for site in filter(is_site, self._world.servers):
            with suppress(redis.ConnectionError):  # a gateway that has ended is reported elsewhere
                while found := self._redis(site).lmpop(len(lists), *lists, direction="RIGHT", count=100):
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
            return
        attempt = self._attempts[int(message["ref"])]
        attempt.outcomes += 1
        if error := message.get("err"):
            attempt.error = f"error {error['code']}, {error['message']}"
        else:
            attempt.answered = True

    def _redis(self, site: str) -> redis.Redis:
        if site not in self._clients:
            path, never = str(self._world.store(site) / "valkey.sock"), Retry(NoBackoff(), 0)
            self._clients[site] = redis.Redis(
                unix_socket_path=path, decode_responses=True, retry=never, socket_timeout=COMMAND_S
            )
        return self._clients[site]
