"""Requests stay inside the base URL."""

import posixpath
import random
from urllib.parse import unquote

import pytest

from rmb_peer.http.base_url import BaseUrl
from rmb_peer.http.messages import BadHttpMessage, HttpRequest

BASE = BaseUrl.parse("http://Stock.test:80/api/")


def target_for(target: str) -> str:
    return BASE.upstream_request(HttpRequest("GET", target), 7, None).target


@pytest.mark.parametrize(
    "target",
    [
        "/..", "/../x", "/a/../b", "/%2e%2E/x", "/.%2e?q", "/..%2fx", "/%252e%252e/", "/%25252525252e./", "/..;a/x",
        "/..%20/", "/.../", "/a\\b", "/%5c", "/%255C", "//other.test/", "/%2fother.test", "/%c0%ae%c0%ae/", "/..%00",
        "/%u002e%u002e/", "/%ef%bc%8e%ef%bc%8e/", "/.%09./", "/..%3f", "/%%32%65%%32%65/",
    ],
)  # fmt: skip
def test_a_path_that_could_escape_is_rejected(target: str) -> None:
    with pytest.raises(BadHttpMessage):
        target_for(target)


@pytest.mark.parametrize(
    "target", ["/", "/a..b/..c/.d", "/a%2Fb", "/a//b", "/100%25", "/%c3%bc%fc", "/?to=../\\%0a", "/v1...v2", "/%zz"]
)
def test_other_targets_are_unchanged(target: str) -> None:
    assert target_for(target) == "/api" + target


def test_no_accepted_path_resolves_outside() -> None:
    chance, accepted = random.Random(34), 0
    for _ in range(3000):
        path = "/" + "".join(chance.choices(("/", ".", "..", "%2e", "%2f", "%25", "2e", "%5c", "a", "%"), k=6))
        try:
            resolved = target_for(path)
        except BadHttpMessage:
            continue
        accepted += 1
        for _ in range(4):
            assert (posixpath.normpath(resolved.replace("\\", "/")) + "/").startswith("/api/"), path
            resolved = unquote(resolved)
    assert 500 < accepted < 2900


@pytest.mark.parametrize("method", ["CONNECT", "connect", "TRACE"])
def test_tunnels_and_echoes_are_rejected(method: str) -> None:
    with pytest.raises(BadHttpMessage):
        BASE.upstream_request(HttpRequest(method, "/"), 7, None)


@pytest.mark.parametrize(
    "url",
    ["localhost:8000", "ftp://u:secret@h", "http://", "http://u:secret/x@h", "http://u:1/secret@h", "http://h/?secret",
     "http://u:secret@h:99999", "http://h/a/..", "http://[secret", "http://a b"],
)  # fmt: skip
def test_an_unusable_url_is_rejected_without_quoting_it(url: str) -> None:
    with pytest.raises(ValueError, match="URL") as caught:
        BaseUrl.parse(url)
    assert "secret" not in str(caught.value)


def test_credentials_are_not_shown() -> None:
    base = BaseUrl.parse("https://u:secret@[::1]:8443/a b")
    assert str(base) == "https://[::1]:8443/a%20b"
    assert base.authorization == "Basic dTpzZWNyZXQ="
    assert "dTpz" not in repr(base)


@pytest.mark.parametrize(
    ("location", "expected"),
    [
        ("http://stock.test/api/a?b#c", "/a?b#c"), ("/api/a", "/a"), ("/api", "/"), ("/api?x", "/?x"),
        ("/apiary", None), ("http://stock.test:81/api/a", None), ("https://stock.test/api/a", None), ("a/b", None),
        ("/api//other.test", None), ("http://[", None),
    ],
)  # fmt: skip
def test_a_location_inside_the_base_url_becomes_a_target(location: str, expected: str | None) -> None:
    assert BASE.with_relative_locations((("location", location),)) == (("location", expected or location),)


def headers_for(*headers: tuple[str, str], method: str = "MOVE") -> tuple[tuple[str, str], ...]:
    return BASE.upstream_request(HttpRequest(method, "/a", headers), 7, None).headers[:-1]


@pytest.mark.parametrize(
    "name",
    [
        "True-Client-IP", "X-Client-IP", "CF-Connecting-IP", "Fastly-Client-IP", "X-Cluster-Client-IP", "X-Real-IP",
        "Remote-User", "remote_user", "X-Remote-User", "Remote-Groups", "X-Auth-Request-Email", "X-WebAuth-User",
        "X-HTTP-Method-Override", "X-HTTP-Method", "X-Method-Override", "X-Original-URL", "X-Rewrite-URL",
        "X-Envoy-Original-Path", "X-Accel-Mapping", "SSL-Client-Verify",
    ],
)  # fmt: skip
def test_a_header_that_servers_trust_from_a_proxy_is_removed(name: str) -> None:
    kept = (("X-Client-Id", "1"), ("X-Auth-User", "2"), ("If-Match", '"<a>"'), ("Destination", "Porto"))
    assert headers_for((name, "x"), *kept, method="POST") == kept


@pytest.mark.parametrize(
    ("name", "value", "expected"),
    [
        ("destination", "/index.html", "http://stock.test/api/index.html"),
        ("Destination", "http://STOCK.test:80/api/b%20c", "http://stock.test/api/b%20c"),
        ("If", '</b> (<urn:uuid:1> ["e"]) (Not <DAV:no-lock>)',
         '<http://stock.test/api/b> (<urn:uuid:1> ["e"]) (Not <DAV:no-lock>)'),
        ("If", "(<urn:uuid:1>)", "(<urn:uuid:1>)"),
        ("X-Amz-Copy-Source", "api/b", "api/b"),
    ],
)  # fmt: skip
def test_a_second_resource_is_inside_the_base_url(name: str, value: str, expected: str) -> None:
    assert headers_for((name, value)) == ((name, expected),)


@pytest.mark.parametrize(
    "header",
    [
        *(("Destination", url) for url in ("/../x", "/%2e%2e/x", "//stock.test/x", "x", "", "http://other.test/api/x")),
        *(("Destination", f"http://stock.test{path}") for path in ("/x", "/apiary", "/api/../x")),
        *(("If", f"{start} (<urn:uuid:1>)") for start in ("</../x>", "<http://stock.test/x>", "( </x>", "</x")),
        *(("X-Amz-Copy-Source", path) for path in ("/other/x", "api/../other/x")),
    ],
)
def test_a_second_resource_outside_the_base_url_is_rejected(header: tuple[str, str]) -> None:
    with pytest.raises(BadHttpMessage):
        headers_for(header)
