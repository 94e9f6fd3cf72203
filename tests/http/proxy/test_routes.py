"""The two forms of a proxy URL, and what each does to cookies and redirects."""

import re

import pytest

from rmb_peer.http.proxy.errors import ProxyError
from rmb_peer.http.proxy.routes import Route

PATH_FORM = Route.parse("localhost:7000", "/lisbon/stock/a/b?q")
HOST_FORM = Route.parse("stock.lisbon.localhost:7000", "/a/b?q")


@pytest.mark.parametrize(
    ("host", "target", "expected"),
    [
        ("localhost:7000", "/lisbon/stock/a%2Fb//c?d=%zz", ("lisbon", "stock", "/a%2Fb//c?d=%zz")),
        ("[::1]:7000", "/7/stock.v2", (7, "stock.v2", "/")),
        ("localhost", "/7/Stock%20A?x=/y", (7, "Stock A", "/?x=/y")),
        ("Stock.V2.Lisbon.localhost:7000", "/ghent/x", ("lisbon", "stock.v2", "/ghent/x")),
        ("localhost:1", "http://localhost:1/7/stock/a", (7, "stock", "/a")),
        ("stock.7.localhost", "/", (7, "stock", "/")),
        ("localhost", "/warehouse@acme/stock/a", ("warehouse@acme", "stock", "/a")),
        ("localhost", "/warehouse%40acme/stock/a", ("warehouse@acme", "stock", "/a")),
        ("stock.warehouse_acme.localhost", "/a", ("warehouse@acme", "stock", "/a")),
    ],
)
def test_a_url_names_site_command_and_target(host, target, expected):
    route = Route.parse(host, target)
    assert (route.site, route.command, route.target) == expected


@pytest.mark.parametrize(
    ("host", "target", "status"),
    [
        *(("localhost", target, 404) for target in ("/", "/lisbon", "/lisbon/", "/Lisbon/x", "/0/x", "/4294967296/x")),
        *(("localhost", f"/7/{command}/", 404) for command in ("system.local", "rmb.version", "a%00", "a;Path=")),
        ("lisbon.localhost", "/", 404),
        ("localhost", "http://other.test/7/x", 400),
        ("é.7.localhost", "/", 400),
        ("a/b.7.localhost", "/", 400),
    ],
)
def test_other_urls_are_rejected(host, target, status):
    with pytest.raises(ProxyError) as raised:
        Route.parse(host, target)
    assert raised.value.status == status


def test_only_a_local_browser_is_sent_to_the_host_form():
    assert PATH_FORM.in_host_form() == "http://stock.lisbon.localhost:7000/a/b?q"
    assert Route.parse("[::1]", "/7/x").in_host_form() == "http://x.7.localhost/"
    assert Route.parse("[::1]", "/warehouse@acme/x").in_host_form() == "http://x.warehouse_acme.localhost/"
    for route in (HOST_FORM, Route.parse("proxy.test", "/7/x"), Route.parse("localhost", "/7/Upper")):
        assert route.in_host_form() is None


@pytest.mark.parametrize(
    ("location", "expected"),
    [
        ("/login?next=/a", "/lisbon/stock/login?next=/a"),
        ("c", "/lisbon/stock/a/c"),
        ("../../../../ghent/x", "/lisbon/stock/ghent/x"),
        ("/../../ghent/x", "/lisbon/stock/ghent/x"),
        ("..\\..\\ghent", "/lisbon/stock/a/..%5C..%5Cghent"),
        ("/\t/other.test", "/lisbon/stock/%09/other.test"),
        ("https://login.test/x", "https://login.test/x"),
        ("https://login.test:7000/x", "https://login.test:7000/x"),
        ("http://stock.lisbon.localhost:7000/x", "http://stock.lisbon.localhost:7000/x"),
        ("http://localhost:7000/lisbon/stock/x", "http://localhost:7000/lisbon/stock/x"),
    ],
)
def test_a_redirect_stays_in_its_service_or_leaves_the_proxy(location, expected):
    assert PATH_FORM.response_headers((("Location", location),), False)[0] == ("Location", expected)


@pytest.mark.parametrize(
    ("route", "location"),
    [
        (PATH_FORM, "/%2e%2E/.%2e/ghent/x"),
        (PATH_FORM, "http://localhost:7000/lisbon/stock/../../ghent/x"),
        (PATH_FORM, "//localhost:7000/ghent/x"),
        (PATH_FORM, "http:/ghent/x"),
        (PATH_FORM, "http://[/"),
        (HOST_FORM, "http://x.ghent.localhost:7000/"),
        (HOST_FORM, "HTTP://127.1:07000/ghent/x"),
        *((HOST_FORM, f"http://{host}:7000/ghent/x") for host in ("[::1]", "0.0.0.0", "0x7f000001", "%6cocalhost")),
        (HOST_FORM, "///localhost:7000/ghent/x"),
        (Route.parse("proxy.test", "/7/x"), "https://Proxy.test.:443/8/x"),
    ],
)
def test_a_redirect_to_another_service_is_blocked(route, location):
    with pytest.raises(ProxyError, match="blocked"):
        route.response_headers((("location", location),), False)


def test_cookies_are_confined_to_their_service():
    cookies = (("Set-Cookie", "a=1; DOMAIN = localhost; path=/; HttpOnly"), ("Set-Cookie", "b=2; Path=/x"))
    assert [value for _, value in HOST_FORM.response_headers(cookies, True)] == [
        "a=1; path=/; HttpOnly",
        "b=2; Path=/x",
    ]
    assert [value for _, value in PATH_FORM.response_headers(cookies, False)[:2]] == [
        "a=1; HttpOnly; Path=/lisbon/stock",
        "b=2; Path=/lisbon/stock/x",
    ]


def test_a_cookie_without_a_path_keeps_its_directory():
    cookie = (("Set-Cookie", "a=1"),)
    assert PATH_FORM.response_headers(cookie, False)[0] == cookie[0]
    assert Route.parse("localhost", "/7/x").response_headers(cookie, False)[0][1] == "a=1; Path=/7/x"


def test_links_get_the_prefix():
    (_, value), *_ = PATH_FORM.response_headers((("Link", "</a?p=2>; rel=next, <https://o.test/>"),), False)
    assert value == "</lisbon/stock/a?p=2>; rel=next, <https://o.test/>"


def test_a_fixed_route_ignores_both_forms():
    route = Route.parse("x.ghent.localhost:7000", "/ghent/x/a", to=("lisbon", "stock"))
    assert (route.site, route.command, route.target, route.in_host_form()) == ("lisbon", "stock", "/ghent/x/a", None)
    location = ("Location", "http://localhost:7000/a/b")
    assert route.response_headers((location,), False) == [location]


def test_a_browser_gets_no_state_in_the_shared_origin():
    sent = (("Cookie", "a=1"), ("Authorization", "Basic eDp5"))
    assert PATH_FORM.request_headers(sent, True) == ()
    assert PATH_FORM.request_headers(sent, False) == HOST_FORM.request_headers((*sent, ("Origin", "x")), True) == sent
    received = tuple((name, "x") for name in ("Set-Cookie", "Clear-Site-Data", "Refresh", "Alt-Svc", "X-Rmb-Error"))
    headers = dict(PATH_FORM.response_headers(received, True))
    assert list(headers) == ["Content-Security-Policy", "X-Content-Type-Options"]
    assert headers["Content-Security-Policy"].startswith("sandbox allow-downloads; default-src 'none'")


def test_a_host_cookie_gets_a_second_name_that_is_valid_with_a_path():
    cookie = (("Set-Cookie", "__Host-id=1; Secure; Path=/"),)
    assert HOST_FORM.response_headers(cookie, False) == list(cookie)
    assert [value for _, value in PATH_FORM.response_headers(cookie, False)[:2]] == [
        f"{name}=1; Secure; Path={PATH_FORM.prefix}" for name in ("__Host-id", "__Secure-rmb-__Host-id")
    ]
    for sent in ("a=2; __Secure-rmb-__Host-id=1", "a=2; __Secure-rmb-__Host-id=1; __Host-id=1"):
        assert PATH_FORM.request_headers((("Cookie", sent),), False) == (("Cookie", "a=2; __Host-id=1"),)
        assert HOST_FORM.request_headers((("Cookie", sent),), False) == (("Cookie", sent),)


@pytest.mark.parametrize(
    "cookie",
    ["a=1; SameSite=Lax Path=/", "a=1 path =/", "a=1; Secure,Path=/", "a=1; Path=/x\tPath=/", "a=1; $Path=/"],
)
def test_no_lenient_client_finds_another_path_in_a_cookie(cookie):
    headers = PATH_FORM.response_headers((("Set-Cookie", cookie), ("Set-Cookie2", "b=1; Path=/")), False)
    (value,) = (value for name, value in headers if name.startswith("Set-Cookie"))
    assert value.startswith("a=1") and not re.search(r"path\s*=(?!/lisbon/stock)", value, re.I)


def test_no_lenient_client_finds_a_domain_in_a_cookie():
    cookies = (("Set-Cookie", "a=x?domain=1; Secure Domain=localhost"), ("Set-Cookie2", "b=1; Domain=localhost"))
    assert HOST_FORM.response_headers(cookies, True) == [("Set-Cookie", "a=x?domain=1; Secure Domain%3Dlocalhost")]


@pytest.mark.parametrize("blank", ["\udca0", "\udc85", "\xa0", "\x85", "\u3000", "\ufeff", "\u180e", "\x01", "\xe0"])
@pytest.mark.parametrize("form", ["; {0}{1}", "; {1}{0}", "; Secure{0}{1}", "; Secure {1}{0}"])
def test_nothing_that_a_client_may_strip_hides_a_path_or_domain(blank, form):
    for route, name in ((PATH_FORM, "Path"), (PATH_FORM, "Domain"), (HOST_FORM, "Domain")):
        _, value = route.response_headers((("Set-Cookie", f"a=1{form.format(blank, name)}=/"),), False)[0]
        assert value.replace("=/lisbon/stock", "").count("=") == 1
