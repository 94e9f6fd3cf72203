"""How a gateway shows a relay who it is: each relay gets a token for itself, out of sight where it can be."""

import asyncio
from contextlib import suppress

import pytest

from rmb_peer.protocol.address import Address
from rmb_peer.protocol.token import parse_token
from rmb_peer.runtime.network.http_response import RELAY_HEADER, HttpResponse
from rmb_peer.transport.auth import SignIn, is_exposed
from rmb_peer.transport.inbox import Inbox
from rmb_peer.transport.relay_pool import RelayPool
from tests.support.relay import token
from tests.support.scripted_relay import scripted_relay

URL = "ws://relay.test:8080"
OFFER = ("rmb.2",)
HEADERS = {"Authorization": "Bearer for relay.test:8080"}
REFUSED = (400, 401, 403, 500, 501)


def signing_in(*others: str, url: str = URL) -> SignIn:
    return SignIn(url, lambda name: f"for {name}", others)


def answer(status: int, body: str = "", ours: bool = True) -> HttpResponse:
    return HttpResponse.read(status, [(RELAY_HEADER, "rmb.2")] if ours else [], body.encode())


def elsewhere(names: str) -> HttpResponse:
    return answer(401, f"invalid jwt: jwt is made out to another relay; this one is known as {names}")


def test_the_token_is_for_one_relay_and_in_a_header() -> None:
    """Where rmb.2 is offered; else relays look into the query alone."""
    assert signing_in().request(OFFER) == (URL, HEADERS)
    assert signing_in().request(()) == (f"{URL}?for relay.test:8080", {})


@pytest.mark.parametrize("status", REFUSED)
def test_a_relay_that_reads_no_header_gets_the_query(status: int) -> None:
    """At once, and also for later connections; a refusal of that is one."""
    sign_in = signing_in()
    sign_in.request(OFFER)
    assert sign_in.other_way(answer(status, ours=False))
    for _ in range(2):
        assert sign_in.request(OFFER) == (f"{URL}?for relay.test:8080", {})
        assert not sign_in.other_way(answer(status, ours=False))
    sign_in.accepted(answer(101, ours=False))
    assert sign_in.request(OFFER)[1] == {}
    sign_in.accepted(answer(101))  # a relay of ours stands there now
    assert sign_in.request(OFFER) == (URL, HEADERS)


def test_a_web_server_that_takes_the_header_away() -> None:
    """A relay of ours behind it says that the token is missing, and will say so each time."""
    sign_in = signing_in()
    sign_in.request(OFFER)
    assert sign_in.other_way(answer(400, "missing jwt"))
    sign_in.accepted(answer(101))
    assert sign_in.request(OFFER)[1] == {}


def test_a_refusal_by_a_relay_that_has_read_the_token_is_one() -> None:
    """It would say the same again."""
    sign_in = signing_in()
    sign_in.request(OFFER)
    assert not sign_in.other_way(answer(401, "twin not found 7"))
    assert not sign_in.other_way(answer(503, ours=False))


def test_a_relay_says_how_it_is_called() -> None:
    """An address that it does not know as its own goes on working. It is asked again once, whatever it says then."""
    sign_in = signing_in("other.test", url="ws://10.0.0.7")
    sign_in.request(OFFER)
    assert sign_in.other_way(elsewhere("relay.test, relay.test:8080"))
    assert sign_in.request(OFFER)[1] == {"Authorization": "Bearer for relay.test"}
    assert not sign_in.other_way(elsewhere("third.test"))
    sign_in.accepted(answer(101))
    assert sign_in.request(OFFER)[1] == {"Authorization": "Bearer for relay.test"}


@pytest.mark.parametrize(
    "names", ["other.test", "relay.test, other.test", "Other.Test", "no name at all", "", "\ufeff"]
)
def test_a_relay_gets_no_token_for_another_one(names: str) -> None:
    """It could sign in there as us."""
    sign_in = signing_in("other.test")
    sign_in.request(OFFER)
    assert not sign_in.other_way(elsewhere(names))


async def test_each_relay_gets_a_token_that_the_others_refuse() -> None:
    """Through the whole pool, with relays of another make, which read the query alone."""
    async with scripted_relay() as one, scripted_relay() as other:
        pool = RelayPool(
            [one.url, other.url],
            Inbox(),
            token_for=lambda name: token(Address(7), audience=name),
            clock=asyncio.get_running_loop().time,
            wall_clock=lambda: 0.0,
            random=lambda: 0.5,
            message_bytes_max=1000,
            twin=7,
        )
        running = asyncio.create_task(pool.run())
        try:
            for relay in (one, other):
                await relay.until(lambda relay=relay: relay.connections)
                request = relay.connections[7].request
                assert request is not None
                assert parse_token(request.path.partition("?")[2]).audience == relay.name
        finally:
            running.cancel()
            with suppress(asyncio.CancelledError):
                await running


@pytest.mark.parametrize(
    ("url", "exposed"),
    [
        ("ws://relay.example.org", True),
        ("ws://8.8.8.8:8080", True),
        ("wss://relay.example.org", False),
        ("ws://localhost:8080", False),
        ("ws://[::1]:8080", False),
        ("ws://10.0.0.7", False),
        ("ws://relay:8080", False),
    ],
)
def test_where_others_can_read_the_token(url: str, exposed: bool) -> None:
    """On the way through other networks, without TLS."""
    assert is_exposed(url) is exposed
