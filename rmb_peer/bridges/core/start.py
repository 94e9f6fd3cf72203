"""The start position of a subscription in a stream, set by the `start` setting or `bridge rewind --to`."""

from typing import NamedTuple

from rmb_peer.bridges.core.requests import NUMBER_MAX


class Start(NamedTuple):
    """The first message to copy, by sequence or by time; with neither, the oldest one."""

    sequence: int = 0
    time_ns: int = 0


ALL = Start()
NEW = Start(NUMBER_MAX)
