"""URLs of stores: every form that people write, and passwords with any character."""

import re

import pytest
from hypothesis import assume, example, given
from hypothesis import strategies as st
from redis.asyncio.connection import parse_url

from rmb_peer.store.url import normal_url, public_url


@pytest.mark.parametrize(
    ("written", "read"),
    [
        ("redis://localhost:6379", {"host": "localhost", "port": 6379}),
        ("redis://localhost:6379/0", {"host": "localhost", "port": 6379, "db": 0}),
        ("redis://", {}),
        ("redis://:6380/2", {"port": 6380, "db": 2}),
        ("redis://localhost/application", {"host": "localhost"}),
        ("redis://localhost?db=3&password=p@ss", {"host": "localhost", "db": 3, "password": "p@ss"}),
        ("REDIS://localhost", {"host": "localhost"}),
        ("valkey://localhost", {"host": "localhost"}),
        ("redis://redis_1", {"host": "redis_1"}),
        (" redis://localhost/1\n", {"host": "localhost", "db": 1}),
        ("redis://[::1]:6379", {"host": "::1", "port": 6379}),
        ("redis://:70001234#tail@127.0.0.1:6379", {"host": "127.0.0.1", "port": 6379, "password": "70001234#tail"}),
        ("redis://gate:a#b/c:d?e@f%@[::1]/2", {"host": "::1", "db": 2, "username": "gate", "password": "a#b/c:d?e@f%"}),
        ("redis://gate:a%23b%2Fc@h", {"host": "h", "username": "gate", "password": "a#b/c"}),
        ("redis://:p[w]d@h", {"host": "h", "password": "p[w]d"}),
        ("redis://:pässwört℀@h", {"host": "h", "password": "pässwört℀"}),
        ("redis://token@h", {"host": "h", "username": "token"}),
    ],
)
def test_servers(written: str, read: dict[str, object]) -> None:
    """Each form leads where its user meant."""
    assert parse_url(normal_url(written)) == read


@pytest.mark.parametrize(
    ("written", "read"),
    [
        ("unix:///tmp/s.sock", {"path": "/tmp/s.sock"}),
        ("unix:///tmp/a@b.sock?db=2", {"path": "/tmp/a@b.sock", "db": 2}),
        ("unix://gate:a#b@c@/tmp/s.sock", {"path": "/tmp/s.sock", "username": "gate", "password": "a#b@c"}),
    ],
)
def test_sockets(written: str, read: dict[str, object]) -> None:
    """A path, with or without a login."""
    found = dict(parse_url(normal_url(written)))
    assert found.pop("connection_class").__name__ == "UnixDomainSocketConnection"
    assert found == read


@pytest.mark.parametrize(
    "url", ["http://h", "localhost", "redis", "redis://:s3cret", "redis://::1", "redis://:70001234", "redis://a b:c d"]
)
def test_what_is_no_url_is_not_repeated(url: str) -> None:
    """The text names the known forms; a password without a host would otherwise be shown as a port."""
    with pytest.raises(ValueError, match=r"redis://.*HOST.*brackets.*%25") as refused:
        normal_url(url)
    assert not any(part in str(refused.value) for part in ("s3cret", "7000", "::1"))
    assert public_url(url) == "(no valid URL)"


@given(st.text(st.characters(exclude_categories=("Cs",), exclude_characters="%@"), min_size=1))
@example("12?a=b")
@example("12/3#4")
@example("?username=")
@example("/?client_name=x")
@example("?password=")
def test_any_password_arrives_and_is_not_shown(password: str) -> None:
    """As it came from a generator, next to a user name."""
    url = f"redis://gate:{password}@store.example:6379/1"
    assume(not re.match(r"\d+(/[^?#]*)?\?[^#]*(username|password|client_name)=", password))  # a port and a parameter
    if re.search(r"(?i)[?&;][\w-]*password=", password):  # or a mistyped URL, whose password goes on after the @
        assert public_url(url) == "(no valid URL)"
        return
    read = parse_url(normal_url(url))
    assert (read["host"], read["password"]) == ("store.example", password)
    assert public_url(url) == "redis://store.example:6379/1"
