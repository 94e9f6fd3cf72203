"""Which clients and pages may use the proxy."""

from base64 import b64encode
from contextlib import nullcontext

import pytest

from rmb_peer.http.proxy.access import check_client, check_origin, is_browser, without_token
from rmb_peer.http.proxy.errors import ProxyError
from rmb_peer.http.proxy.routes import Route

TOKEN = "0123456789abcdef"
BASIC = "Basic " + b64encode(f"anyone:{TOKEN}".encode()).decode()
BROWSER = {"User-Agent": "Mozilla/5.0 (X11; rv:128.0) Gecko/20100101 Firefox/128.0", "Accept-Language": "en"}
OWN = "http://proxy.test:7000"


def outcome(is_allowed):
    return nullcontext() if is_allowed else pytest.raises(ProxyError)


@pytest.mark.parametrize(
    ("token", "headers", "is_allowed"),
    [
        *((None, {"Host": host}, True) for host in ("localhost:1", "127.0.0.1", "[::1]:1", "x.7.LOCALHOST:1")),
        *((None, {"Host": host}, False) for host in ("", "other.test", "localhost.other.test", "notlocalhost")),
        (None, {"Host": "localhost", "X-Forwarded-For": "192.0.2.1"}, False),
        (TOKEN, {"Host": "localhost"}, False),
        (TOKEN, {"Authorization": f"Bearer {TOKEN}0"}, False),
        (TOKEN, {"Authorization": "Basic é"}, False),
        (TOKEN, {"Authorization": f"Bearer {TOKEN}"}, True),
        (TOKEN, {"Authorization": BASIC}, True),
        (TOKEN, {"X-Rmb-Token": TOKEN, "Authorization": "Bearer for-the-service"}, True),
    ],
)
def test_a_client_needs_the_token_or_a_local_host_name(token, headers, is_allowed):
    with outcome(is_allowed):
        check_client(headers, token)


def test_only_the_token_is_removed():
    other = ("Authorization", "Bearer for-the-service")
    assert without_token((("authorization", BASIC), other), TOKEN) == (other,)


@pytest.mark.parametrize(
    ("method", "headers", "is_allowed"),
    [
        ("POST", {}, True),
        ("POST", {"Sec-Fetch-Mode": "cors", "Accept-Language": "*", "User-Agent": "node"}, True),
        ("GET", {"User-Agent": "Mozilla/5.0", "Accept-Language": "en-US,*"}, True),  # Qt
        ("POST", {"Origin": OWN}, True),
        *(("POST", {"Origin": origin}, False) for origin in ("null", "http://proxy.test:7001", "http://other.test")),
        ("POST", {"Origin": "null", "Sec-Fetch-Site": "same-origin"}, True),
        ("GET", {"Sec-Fetch-Site": "none"}, True),
        *(("GET", {"Sec-Fetch-Site": site}, False) for site in ("same-site", "cross-site")),
        ("GET", BROWSER, False),
        ("GET", BROWSER | {"Upgrade-Insecure-Requests": "1"}, True),
        ("GET", BROWSER | {"Upgrade-Insecure-Requests": "1", "Referer": f"{OWN}/7/xy/"}, False),
        ("GET", BROWSER | {"Referer": f"{OWN}/7/x/page"}, True),
    ],
)
def test_other_pages_cannot_cause_requests(method, headers, is_allowed):
    with outcome(is_allowed):
        check_origin(method, headers, Route.parse("proxy.test:7000", "/7/x/"))


@pytest.mark.parametrize("name", ["X-Forwarded-For", "Via"])
def test_the_error_names_the_header_of_a_reverse_proxy(name):
    with pytest.raises(ProxyError, match=f"header {name}.*--token-file"):
        check_client({"Host": "localhost", name: "x"}, None)


@pytest.mark.parametrize(
    ("method", "headers"),
    [
        ("POST", BROWSER | {"Upgrade-Insecure-Requests": "1"}),
        ("GET", BROWSER | {"Upgrade-Insecure-Requests": "1", "Sec-Fetch-Dest": "iframe"}),
        ("GET", BROWSER | {"Upgrade-Insecure-Requests": "1", "Sec-Fetch-Site": "cross-site"}),
        ("GET", {"Sec-Fetch-Site": "same-origin", "Origin": "http://other.test"}),
    ],
)
def test_one_sign_of_another_page_is_enough(method, headers):
    with pytest.raises(ProxyError):
        check_origin(method, headers, Route.parse("proxy.test:7000", "/7/x/"))


def test_a_browser_is_recognized_without_its_user_agent():
    assert is_browser({"Sec-Fetch-Site": "none"})
