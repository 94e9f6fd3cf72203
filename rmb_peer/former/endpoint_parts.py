"""The released constructors of the parts of an endpoint, its registry client and its lease, with their defaults."""

import asyncio
from typing import Any

from rmb_peer.endpoint.format_1 import Format1Rules
from rmb_peer.endpoint.gate import Gate
from rmb_peer.endpoint.sealing.keyring import Keyring
from rmb_peer.endpoint.sender import LocalTwin
from rmb_peer.endpoint.unsafe_sessions import UnsafeSessions
from rmb_peer.former.defaults import never
from rmb_peer.registry.credentials import Credentials
from rmb_peer.registry.hosts import RegistryHosts
from rmb_peer.registry.pins import PINS_MAX, RecordPins, until_restart
from rmb_peer.runtime.former_classes import Adapter
from rmb_peer.store.address import StoreAddress
from rmb_peer.store.fenced_lease import RedisLease


class FencedLease(RedisLease, Adapter):
    """The released constructor."""

    def __init__(self, address: StoreAddress, key: str, client_prefix: str, **options: Any) -> None:
        super().__init__(address, key, client_prefix, report=dict, **options)


class Format1Policy(Format1Rules, Adapter):
    """The released constructor."""

    def __init__(self, who: LocalTwin, keyring: Keyring, gate: Gate | None = None) -> None:
        is_outsider = never if gate is None else gate.outsiders.__contains__
        unsafe_sessions = UnsafeSessions() if gate is None else gate.unsafe_sessions
        super().__init__(who, keyring, is_outsider=is_outsider, unsafe_sessions=unsafe_sessions)


class Hosts(RegistryHosts, Adapter):
    """The released constructor."""

    def __init__(self, url: str, credentials: Credentials | None, connect_s: float, total_s: float) -> None:
        super().__init__(url, credentials, connect_s, total_s, is_outdated=lambda _: asyncio.sleep(0, False))


class Pins(RecordPins, Adapter):
    """The released constructor."""

    def __init__(self, pins_max: int = PINS_MAX) -> None:
        super().__init__(until_restart, pins_max)
