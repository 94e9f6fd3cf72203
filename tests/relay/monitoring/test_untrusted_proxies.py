"""A relay behind a proxy that it does not trust says so."""

import re

import aiohttp
import pytest
from websockets.exceptions import InvalidStatus

from relay.federation.inbound.allowlist import parse_listed
from relay.federation.inbound.settings import InboundSettings
from relay.limits.client_address import LOOPBACK
from relay.limits.settings import LimitSettings
from relay.monitoring.untrusted_proxies import REPORTED_S, UntrustedProxies
from tests.support.relay import Directory, relay, request

FORWARDED = {"X-Forwarded-For": "192.0.2.1"}
LISTED = (parse_listed("rust.test=192.0.2.1"),)


def codes(bed):
    return re.findall(r'code="(proxy_\w+)"', bed.app.metrics.text().decode())


@pytest.mark.slow
async def test_the_limit_of_connections(tmp_path, caplog):
    limits = LimitSettings(uncounted=(), connections_per_address=1)
    async with relay(tmp_path, Directory(7, 8), limits=limits) as bed, bed.client(7, additional_headers=FORWARDED):
        assert codes(bed) == ["proxy_untrusted"]
        with pytest.raises(InvalidStatus, match="429"):
            await bed.client(8, additional_headers=FORWARDED)
        assert codes(bed) == ["proxy_clients_rejected"]
    assert "--trusted-proxy" in caplog.text


@pytest.mark.slow
@pytest.mark.parametrize(
    ("trusted", "listed", "problems"),
    [((), LISTED, ["proxy_clients_rejected"]), ((), (), ["proxy_untrusted"]), (LOOPBACK, LISTED, [])],
)
async def test_an_unsigned_post(tmp_path, trusted, listed, problems):
    limits = LimitSettings(trusted_proxies=trusted)
    body = request(9, 7).SerializeToString()
    async with (
        relay(tmp_path, Directory(7), limits=limits, inbound=InboundSettings(listed=listed)) as bed,
        aiohttp.request("POST", f"http://{bed.app.address}/", data=body, headers=FORWARDED) as response,
    ):
        assert response.status == (202 if trusted else 401)
        assert codes(bed) == problems
        assert trusted or "--trusted-proxy" in await response.text()


@pytest.mark.parametrize(("address", "states"), [("172.18.0.2", [0, 1, 2, 0]), ("8.8.8.8", [0, 0, 1, 0])])
def test_only_a_private_proxy_causes_an_error_and_reports_end(address, states):
    now = 0.0
    proxies = UntrustedProxies(lambda: now)
    seen = []
    for note in (proxies.note_rejection, proxies.note_header, proxies.note_rejection):
        note(address)
        seen.append(proxies.state())
    now += REPORTED_S
    assert [*seen, proxies.state()] == states
