"""The names and time limits that a client's calls and streams share for their Redis lists."""

POP_S_MAX = 5
"""Timeout, in whole seconds, of the Redis BRPOP with which a client waits for responses.

It bounds how long a dead connection goes undetected.
"""

SILENCE_S_MAX = 8.0
"""Seconds after which a client replaces a silent connection, where that cannot lose or repeat a message."""

PUSH_S_MIN = 1.0
"""Minimum seconds allowed for pushing a request to Redis, even if the call's timeout is shorter.

The value is an estimate.
"""

TAKE_BACK_S_MAX = 5.0
"""Seconds allowed for removing timed-out or cancelled requests from Redis, so that no gateway sends them.

If the removal fails, the requests still expire. The value is an estimate.
"""

RECONNECT_S = 0.2
"""Seconds between a client's attempts to read responses while Redis is unavailable."""

LATE_S = 10
"""Seconds after a call's timeout during which a response may still arrive.

A request outlives its call by a second, and the gateway's timeout error follows.
"""
