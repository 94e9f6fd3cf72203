"""A lease that needs no storage, by which standby bridges agree on the one that drains a full NATS account.

It is a consumer that matches no message. NATS refuses to create it again with another description, and removes it when
it is no longer pulled. It only keeps the bridges from displacing each other at the relays; safety needs no turn.
"""

import secrets
import time

from rmb_peer.bridges.nats.connection import JetStreamRefused, NatsConnection, NatsUnavailable
from rmb_peer.store.lease import BaseLease

_EXISTS = 10148
_NO_SUBJECT = "$RMB.drain"


class DrainTurn(BaseLease):
    """One process's claim to drain the queues of a bridge identity.

    Attributes:
        stream: where the consumer is: a published stream, because a publisher may create consumers there.
        outcome: a description of the latest claim's result.
    """

    def __init__(self, connection: NatsConnection, author: str) -> None:
        """Prepare to compete with the other processes that have the key `author`, in hex."""
        super().__init__(f"rmb-drain-{author[:12]}", now_s=time.monotonic)
        self._connection = connection
        self._id = secrets.token_hex(8)
        self.stream = ""
        self.outcome = "cannot drain the queues: NATS does not respond"

    async def _claim(self) -> bool:
        config = {
            "name": self.name,
            "description": f"Marks the rmb-peer bridge {self._id} as the one that drains a full account",
            "filter_subject": f"{_NO_SUBJECT}.{self.name}",
            "ack_policy": "explicit",
            "inactive_threshold": int(self._lease_s * 1e9),
            "mem_storage": True,
        }
        consumer = f"{self.stream}.{self.name}"
        try:
            request = {"stream_name": self.stream, "config": config, "action": "create"}
            await self._connection.api(f"CONSUMER.CREATE.{consumer}", request)
            pull = f"{self._connection.api_prefix}.CONSUMER.MSG.NEXT.{consumer}"
            await self._connection.request(pull, b'{"batch": 1, "no_wait": true}')
        except (NatsUnavailable, JetStreamRefused) as error:
            is_taken = isinstance(error, JetStreamRefused) and error.code == _EXISTS
            self.outcome = "another bridge drains the queues" if is_taken else f"cannot drain the queues: {error}"
            return False
        self.outcome = "this bridge drains the queues"
        return True

    async def _give_up(self) -> None:
        """Leave the consumer to expire, because it may be another process's by now."""
