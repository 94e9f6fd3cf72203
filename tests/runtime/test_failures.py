"""Why a server cannot be reached."""

import asyncio
import ssl
from pathlib import Path

import pytest
from aiohttp import ClientConnectorError, ClientSession

from rmb_peer.runtime.network.failures import why_unreachable
from tests.support.certificates import issue
from tests.support.ports import server_port


@pytest.mark.parametrize(
    ("code", "expected"),
    [
        (9, "its certificate is not valid yet, or this machine has a wrong clock: it says "),
        (10, "its certificate has expired, or this machine has a wrong clock: it says "),
    ],
)
def test_a_certificate_of_another_time(code: int, expected: str) -> None:
    """Machines without a battery begin in 1970; the clock is named beside the certificate."""
    cause = ssl.SSLCertVerificationError("certificate verify failed")
    cause.verify_code = code
    error = OSError("cannot connect")
    error.__cause__ = cause
    assert why_unreachable(cause).startswith(expected)
    assert why_unreachable(error).startswith(expected)


async def test_a_certificate_of_nobody(tmp_path: Path) -> None:
    """A real refusal that time has no part in keeps its own text."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(*issue(7).write(tmp_path))
    async with await asyncio.start_server(lambda reader, writer: None, "127.0.0.1", 0, ssl=context) as server:
        port = server.sockets[0].getsockname()[1]
        with pytest.raises(ssl.SSLCertVerificationError) as refused:
            await asyncio.open_connection("127.0.0.1", port, ssl=ssl.create_default_context())
        async with ClientSession() as http:
            with pytest.raises(ssl.CertificateError) as wrapped:  # aiohttp's own kind, which has no code
                await http.get(f"https://127.0.0.1:{port}")
    assert "CERTIFICATE_VERIFY_FAILED" in why_unreachable(refused.value)
    assert "CERTIFICATE_VERIFY_FAILED" in why_unreachable(wrapped.value)


def test_errors_without_a_text() -> None:
    """Their kind is told."""
    assert why_unreachable(TimeoutError()) == "TimeoutError"
    assert why_unreachable(OSError("no route")) == "no route"


async def test_a_refused_connection_shows_no_python_object():
    async with ClientSession() as session:
        with pytest.raises(ClientConnectorError) as refused:
            await session.get(f"https://127.0.0.1:{server_port()}", ssl=ssl.create_default_context())
    assert why_unreachable(refused.value) == "Connection refused"
