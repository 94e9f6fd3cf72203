"""Requests stay inside the base URL."""

import posixpath
import random
from dataclasses import replace
from urllib.parse import unquote

import pytest

from rmb_peer.http.base_url import BaseUrl
from rmb_peer.http.messages import BadHttpMessage, HttpRequest
from rmb_peer.http.trusted_headers import TrustedHeaders

BASE = BaseUrl.parse("http://Stock.test:80/api/")


def target_for(target: str) -> str:
    return BASE.upstream_request(HttpRequest("GET", target), 7, None).target


@pytest.mark.parametrize(
    "target",
    [
        "/..", "/../x", "/a/../b", "/%2e%2E/x", "/.%2e?q", "/..%2fx", "/%252e%252e/", "/%25252525252e./", "/..;a/x",
        "/..%20/", "/.../", "/a\\b", "/%5c", "/%255C", "//other.test/", "/%2fother.test", "/%c0%ae%c0%ae/", "/..%00",
        "/%u002e%u002e/", "/%ef%bc%8e%ef%bc%8e/", "/.%09./", "/..%3f", "/%%32%65%%32%65/",
        "/a%0d%0ab", "/..%2500x", "/.%2509./", "/a%81%5c../", "/%e0%80%ae./", "/a%c0%af..", "/%e2%80%a5/",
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


@pytest.mark.parametrize("method", ["PROPFIND", "report", "SEARCH"])
def test_a_webdav_listing_needs_the_same_paths_at_both_ends(method: str) -> None:
    def target(path: str, prefix: str) -> str:
        base = BaseUrl.parse(f"http://files.test{path}")
        return base.upstream_request(HttpRequest(method, "/docs/", prefix=prefix), 7, None).target

    assert target("/", "") == "/docs/"
    assert target("/lisbon/files", "/lisbon/files") == "/lisbon/files/docs/"
    for path, prefix in (("", "/lisbon/files"), ("/dav", ""), ("/dav", "/lisbon/files")):
        with pytest.raises(BadHttpMessage, match="proxy --to"):
            target(path, prefix)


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
        ("http://stock.test:81/api/a", None), ("https://stock.test/api/a", None), ("a/b", None), ("http://[", None),
        ("//stock.test/api/a", "/a"), ("http://stock.test/login", None),
    ],
)  # fmt: skip
def test_a_location_inside_the_base_url_becomes_a_target(location: str, expected: str | None) -> None:
    assert BASE.with_relative_locations((("location", location),)) == (("location", expected or location),)


LOCAL = BaseUrl.parse("http://localhost:8000/api")


@pytest.mark.parametrize(
    ("name", "value", "expected"),
    [
        *(("Location", f"{start}:8000/api/a", "/a") for start in ("http://127.0.0.1", "//localhost", "http://[::1]")),
        ("Location", "http://client.test:7000/api/a", "/a"),
        ("Location", "c?d", "/a/c?d"),
        ("Location", "/\t/[/..", None),
        *(("Location", url, None) for url in ("/v2", "/apiary", "../../v2", "/api/../v2", "/api//other.test")),
        ("Location", "http://localhost:8000/v2", None),
        ("Location", "http://localhost:9000/api/a", "http://localhost:9000/api/a"),
        ("Refresh", "5; url=http://localhost:8000/api/a", "5; url=/a"),
        ("Refresh", "0;URL='/api/a'", "0;URL='/a'"),
        ("Refresh", "30", "30"),
        ("Link", '</api/a?p=2,3>; title="</x>, y", </v2>; rel=up, <//o.test/>',
         '</a?p=2,3>; title="</x>, y", <//o.test/>'),
        ("Set-Cookie", "a=/api; Path=/api/x; Secure", "a=/api; Path=/x; Secure"),
        ("Set-Cookie", "a=1; Path=/", "a=1; Path=/"),
        ("Set-Cookie", "a=1;\udca0Path\udc85=/api/x", "a=1;\udca0Path\udc85=/x"),
    ],
)  # fmt: skip
def test_the_urls_of_a_response_lead_to_the_same_resource_or_are_removed(name, value, expected):
    upstream = HttpRequest("GET", "/api/a/b", host="client.test:7000")
    assert dict(LOCAL.with_relative_locations(((name, value),), upstream=upstream)).get(name) == expected


@pytest.mark.parametrize(
    ("host", "sent_host", "origin"),
    [
        (None, None, "http://stock.test"),
        ("wiki.test", "wiki.test", "http://wiki.test"),
        ("caller", "proxy.test:7000", "https://proxy.test:7000"),
    ],
)
def test_host_origin_and_referer_agree(host, sent_host, origin):
    request = HttpRequest(
        "POST", "/a", (("Referer", "https://proxy.test:7000/7/x/form?q"),), host="proxy.test:7000", prefix="/7/x",
        origin="https://proxy.test:7000",
    )  # fmt: skip
    headers = dict(replace(BASE, host=host).upstream_request(request, 7, None).headers)
    assert (headers.get("Host"), headers["Origin"], headers["Referer"]) == (sent_host, origin, f"{origin}/api/form?q")


def test_a_referer_without_an_origin_keeps_https():
    request = HttpRequest("POST", "/a", (("Referer", "https://proxy.test/form"),), host="proxy.test")
    headers = dict(replace(BASE, host="caller").upstream_request(request, 7, None).headers)
    assert headers["Referer"] == "https://proxy.test/api/form"


def test_a_request_of_an_earlier_proxy_gets_the_host_of_the_base_url():
    upstream = replace(BASE, host="caller").upstream_request(HttpRequest("GET", "/"), 7, None)
    assert (upstream.target, upstream.headers) == ("/api/", (("X-Rmb-Source", "7"),))


@pytest.mark.parametrize("target", ["/50%2515.txt", "/%e2%80%a6", "/%c0%b4%c1%aa.txt", "/%b1%5c.txt"])
def test_a_harmless_name_is_accepted(target):
    assert target_for(target) == "/api" + target


@pytest.mark.parametrize("target", ["/a%5cb", "/%252e%252e/", "/.../", "/a%09b"])
def test_a_whole_server_accepts_more_names(target):
    assert BaseUrl.parse("http://h").upstream_request(HttpRequest("GET", target), 7, None).target == target


@pytest.mark.parametrize("target", ["/a/%2e%2e/b", "/..%5cb", "//other.test", "/a%0d%0ab", "/a%00"])
def test_a_whole_server_still_rejects_parents_hosts_and_line_ends(target):
    with pytest.raises(BadHttpMessage):
        BaseUrl.parse("http://h").upstream_request(HttpRequest("GET", target), 7, None)


def headers_for(*headers: tuple[str, str], method: str = "MOVE") -> tuple[tuple[str, str], ...]:
    return BASE.upstream_request(HttpRequest(method, "/a", headers), 7, None).headers[:-1]


@pytest.mark.parametrize(
    "name",
    [
        "True-Client-IP", "X-Client-IP", "CF-Connecting-IP", "Fastly-Client-IP", "X-Cluster-Client-IP", "X-Real-IP",
        "X-Original-URL", "X-Rewrite-URL", "X-Envoy-Original-Path", "X-Accel-Mapping",
        "Remote-User", "remote_user", "X-Remote-User", "Remote-Groups", "X-Auth-Request-Email", "X-WebAuth-User",
        "SSL-Client-Verify", "Tailscale-User-Login", "Cf-Access-Authenticated-User-Email", "X-AppEngine-User-Email",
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


@pytest.mark.parametrize(
    "name",
    [
        "X-HTTP-Method-Override", "X-HTTP-Method", "X-Method-Override", "X-Override-URL",
    ],
)  # fmt: skip
def test_a_request_does_not_run_without_a_header_that_sets_its_meaning(name: str) -> None:
    with pytest.raises(BadHttpMessage, match=f"--pass-header {name.lower()}"):
        headers_for((name, "x"))


def test_the_longest_name_decides_and_passes_only_its_own_spelling() -> None:
    trusted = TrustedHeaders(["Remote-*"], ["*", "Remote-Groups"])
    names = ("REMOTE-USER", "Remote_User", "Remote-Groups", "Cookie")
    assert [name for name in names if trusted.keeps(name, "x", "GET")] == ["REMOTE-USER", "Cookie"]


def test_each_removed_header_is_logged_once(caplog: pytest.LogCaptureFixture) -> None:
    trusted = TrustedHeaders()
    assert not any(trusted.keeps(name, "get", "GET") for name in ("X-Real-IP", "X-HTTP-Method") * 2)
    assert caplog.messages == ["removing a header from requests"] * 2
