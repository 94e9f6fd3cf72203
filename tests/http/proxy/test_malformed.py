"""A malformed request gets a response or a closed connection. `setup` fails a test that logs an error."""

import random
from contextlib import suppress

import pytest

from tests.http.proxy.proxied import setup as setup
from tests.support.shared_network import shared_network
from tests.support.slow_redis import slow_redis_is_no_outage as slow_redis_is_no_outage

shared = shared_network((), ("--allow", "*:web"))
pytestmark = [pytest.mark.slow, pytest.mark.asyncio(loop_scope="module")]

CHUNKED = "Transfer-Encoding: chunked\r\n"
BAD_CHUNKS = {"size": b"secret\r\n", "long": b"1" * 17_000 + b"\r\n", "trailer": b"0\r\nsecret\r\n\r\n"}


@pytest.mark.parametrize("value", ["b\nContent-Length: 5", "b\rc", "b\0"])
async def test_a_repeated_user_agent_is_checked_like_the_first(setup, value):
    await setup.start()
    reader, _ = await setup.connect("POST", f"User-Agent: a\r\nUser-Agent: {value}\r\nConnection: close\r\n\r\n")
    assert b"not valid HTTP" in await reader.read()


@pytest.mark.parametrize(
    ("target", "length"), [(b"/", b"9" * 5000), (b"http://\xff/", b"0"), (b"http://xn--a/", b"0")], ids=range(3)
)
async def test_a_length_or_host_that_cannot_be_converted_gets_400(setup, target, length):
    await setup.start()
    reader, writer = await setup.connect()
    writer.write(b"POST %s HTTP/1.1\r\nHost: localhost\r\nContent-Length: %s\r\n\r\n" % (target, length))
    assert (await reader.read())[9:12] == b"400"


@pytest.mark.parametrize("chunk", BAD_CHUNKS)
async def test_a_bad_chunk_gets_400_and_ends_the_connection(setup, chunk):
    await setup.start()
    reader, writer = await setup.connect("POST", f"{CHUNKED}Expect: 100-continue\r\n\r\n")
    await reader.readuntil(b"100 Continue\r\n\r\n")
    writer.write(BAD_CHUNKS[chunk])
    received = await reader.read()
    assert received.startswith(b"HTTP/1.1 400") and b"Connection: close" in received


@pytest.mark.parametrize("chunk", BAD_CHUNKS)
async def test_a_bad_chunk_after_the_response_ends_the_connection(setup, chunk):
    await setup.start()
    reader, writer = await setup.connect()
    writer.write(f"POST / HTTP/1.1\r\nHost: localhost\r\n{CHUNKED}\r\n".encode())
    assert (await reader.readline()).startswith(b"HTTP/1.1 404")
    writer.write(BAD_CHUNKS[chunk])
    assert b"HTTP/1.1" not in await reader.read()


async def test_every_mutated_request_gets_a_response_or_a_close(setup):
    await setup.start()
    chance, statuses = random.Random(1), set()
    inserts = [*b"\xff \xa0 \x00 \r \n \r\n \t : ; , [ ] @ % / # ? - xn--".split(b" "), b" ", b"9" * 5000]
    for _ in range(300):
        start = chance.choice((b"POST ", b"POST http://localhost:1", b"CONNECT localhost:1 HTTP/1.1\r\nA: "))
        end = chance.choice((b"Content-Length: 1\r\n\r\nx", CHUNKED.encode() + b"\r\n1\r\nx\r\n0\r\nA: b\r\n\r\n"))
        request = bytearray(b"%s/%d/web/a?b HTTP/1.1\r\nHost: localhost:1\r\n%s" % (start, setup.twin, end))
        for _ in range(chance.randint(1, 2)):
            at = chance.randrange(len(request))
            request[at : at + chance.randrange(3)] = chance.choice(inserts)
        reader, writer = await setup.connect()
        writer.write(request)
        writer.write_eof()
        with suppress(ConnectionError):
            statuses.add((await reader.read())[9:12])
        writer.close()
    assert {b"200", b"400"} <= statuses and b"500" not in statuses
