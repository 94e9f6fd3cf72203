"""What is listened on."""

import resource
import socket

import pytest

from relay.settings.sockets import address_of, listen, local_address_of
from rmb_peer.runtime.processes.open_files import raise_open_files
from tests.support.waiting import PATIENCE_S


@pytest.mark.parametrize("host", ["::", ""])
def test_all_addresses_include_ipv4(host: str) -> None:
    """`[::]` is reached by IPv4, as in other relays; asyncio alone would not."""
    with listen(host, 0) as listener:
        port = listener.getsockname()[1]
        assert local_address_of(listener) == f"127.0.0.1:{port}"
        assert address_of(listener) in (f"[::]:{port}", f"0.0.0.0:{port}")
        socket.create_connection(("127.0.0.1", port), timeout=PATIENCE_S).close()


@pytest.mark.parametrize(("host", "shown"), [("127.0.0.1", "127.0.0.1"), ("localhost", None)])
def test_one_address(host: str, shown: str | None) -> None:
    """A name or an address, and its real port."""
    with listen(host, 0) as listener:
        address = address_of(listener)
        assert not address.endswith(":0")
        assert shown is None or address.startswith(shown + ":")
        assert local_address_of(listener) == address


def test_open_files_are_never_lowered() -> None:
    """The soft limit goes up to the hard one, at most to what a relay needs, and stays if it is higher."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    raise_open_files()
    raised, same = resource.getrlimit(resource.RLIMIT_NOFILE)
    assert same == hard
    assert raised >= soft
    raise_open_files()
    assert resource.getrlimit(resource.RLIMIT_NOFILE) == (raised, hard)
