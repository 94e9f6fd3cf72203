"""A relay reports the expiry of the certificate that it serves."""

import re
from datetime import UTC, datetime, timedelta

import aiohttp
import pytest

from relay.app import RelayApp
from relay.entrance.certificates import Certificates, Expiry
from relay.settings.flags import parse_arguments
from tests.support.certificates import START, issue
from tests.support.waiting import until


@pytest.mark.parametrize(
    ("days", "age_days", "expected"),
    [(90, 75, Expiry.FAR), (90, 77, Expiry.NEAR), (90, 91, Expiry.PAST), (6, 4, Expiry.FAR), (6, 5, Expiry.NEAR)],
)
def test_the_warning_comes_after_the_usual_renewal(days, age_days, expected, tmp_path):
    pem = issue(1, days=days)
    (file := tmp_path / "both.pem").write_bytes(pem.key + pem.certificate)
    assert Certificates(file).expiry((START + timedelta(days=age_days)).timestamp()) is expected


@pytest.mark.slow
async def test_a_problem_lasts_until_the_certificate_is_renewed(tmp_path):
    def install(age_days):
        return issue(age_days, start=datetime.now(UTC) - timedelta(days=age_days), days=90).write(tmp_path)

    async def problems():
        async with aiohttp.request("GET", f"http://{relay.admin_address}/metrics") as response:
            return re.findall(r'code="(certificate_\w+)",severity="(\w+)"', await response.text())

    certificate, key = install(91)
    flags = ["--listen", "127.0.0.1:0", "--admin-listen", "127.0.0.1:0", "--data", str(tmp_path / "relay")]
    async with RelayApp(parse_arguments([*flags, "--tls-cert", str(certificate), "--tls-key", str(key)])) as relay:
        await until(problems, equals=[("certificate_expired", "error")])
        install(80)
        await until(problems, equals=[("certificate_expiring", "warning")])
        install(1)
        await until(problems, equals=[])
