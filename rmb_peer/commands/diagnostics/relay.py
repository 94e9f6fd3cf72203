"""Step-by-step checks of the connection to one relay: DNS, TCP, TLS and the relay's response."""

import asyncio
import os
import socket
import ssl
import time
from collections.abc import AsyncIterator
from urllib.parse import urlsplit

from rmb_peer.commands.diagnostics.findings import Finding, doubtful, good, wrong
from rmb_peer.commands.shared.relay_facts import ask_relay, facts_of
from rmb_peer.protocol.names import relay_of_url
from rmb_peer.registry.errors import RegistryUnavailable
from rmb_peer.runtime.display.printable import printable
from rmb_peer.runtime.network.authorities import client_context
from rmb_peer.runtime.network.failures import why_unreachable
from rmb_peer.runtime.network.proxies import ProxyFailed, proxy_for
from rmb_peer.runtime.network.relay_trust import PinMismatch, current_trust, is_untrusted, pinned_context, server_name
from rmb_peer.transport.tcp import connect_tcp

STEP_S_MAX = 10.0
"""Timeout in seconds for each step of checking a relay (such as DNS, TCP or TLS), as for a gateway's connections."""

CERTIFICATE_DAYS_MIN = 14
"""Minimum days of validity left on a relay's TLS certificate; with fewer, `rmb-peer doctor` warns.

Certificates are usually renewed a month before they expire.
"""


async def examine_relay(url: str) -> AsyncIterator[Finding]:
    """Check the connection to one relay and yield the findings; stop at the first step that fails."""
    parts = urlsplit(url)
    host = parts.hostname or ""
    secure = parts.scheme == "wss"
    port = parts.port or (443 if secure else 80)
    try:
        proxy = proxy_for(host, port, secure=secure)
    except ProxyFailed as error:
        yield wrong("proxy", str(error), "correct the variable, or unset it")
        return
    if proxy is not None:
        yield good("proxy", f"the environment selects the proxy {proxy.address}")
        advice = "check that the proxy works, and that it can reach the relay"
    else:
        advice = "check that the reverse proxy forwards all requests to the relay"
        for step in (_name, _port, *([_tls] if secure else [])):
            finding = await step(host, port)
            yield finding
            if finding.result == "wrong":
                return
    async for finding in _check_response(url, advice):
        yield finding


async def _name(host: str, port: int) -> Finding:
    try:
        async with asyncio.timeout(STEP_S_MAX):
            found = await asyncio.get_running_loop().getaddrinfo(host, port, type=socket.SOCK_STREAM)
    except (OSError, UnicodeError, TimeoutError):
        return wrong("DNS", f"no address is known for {host}", "check the name in --relay, and the DNS of this machine")
    return good("DNS", f"{host} is {', '.join(dict.fromkeys(str(place[4][0]) for place in found))}")


async def _port(host: str, port: int) -> Finding:
    began_s = time.monotonic()
    try:
        async with asyncio.timeout(STEP_S_MAX):
            (await connect_tcp([host], port)).close()
    except (OSError, TimeoutError) as error:
        why = os.strerror(error.errno) if error.errno else "no response"
        advice = "check that the relay runs, that the port is right, and that no firewall blocks it"
        return wrong("port", f"{host} port {port}: {why}", advice)
    return good("port", f"{host} port {port} responds in {(time.monotonic() - began_s) * 1000:.0f} ms")


async def _tls(host: str, port: int) -> Finding:
    trust = current_trust()
    try:
        writer = await trust.following(
            server_name(host, port), lambda: _handshake(host, port, trust.tls_for(host, port, secure=True))
        )
    except PinMismatch as error:
        text, _, advice = str(error).partition(": ")
        return wrong("TLS", text, advice)
    except (OSError, TimeoutError) as error:
        advice = "its operator has to fix it; for a private CA set ca-file (or SSL_CERT_FILE)"
        return wrong("TLS", why_unreachable(error) + (await _issuer(host, port) if is_untrusted(error) else ""), advice)
    certificate = writer.get_extra_info("peercert") or {}
    writer.close()
    if trust.is_pinned(host, port):
        return good("TLS", "the relay has the pinned key")
    ends = str(certificate.get("notAfter", ""))
    days = int((ssl.cert_time_to_seconds(ends) - time.time()) // 86_400)
    if days < CERTIFICATE_DAYS_MIN:
        return doubtful("TLS", f"the certificate expires in {days} days", "tell the relay's operator to renew it")
    return good("TLS", f"the certificate is valid for {days} more days")


async def _handshake(host: str, port: int, context: ssl.SSLContext | None) -> asyncio.StreamWriter:
    async with asyncio.timeout(STEP_S_MAX):
        line = await connect_tcp([host], port)
        return (await asyncio.open_connection(sock=line, ssl=context or client_context(), server_hostname=host))[1]


async def _issuer(host: str, port: int) -> str:
    """Return a remark on the issuer of a server's certificate, which OpenSSL's errors leave out."""
    try:
        await _handshake(host, port, pinned_context(host, set()))
    except OSError as error:
        if isinstance(error, PinMismatch) and error.issuer is not None:
            return f" (its certificate names the issuer {error.issuer!r})"
    return ""


async def _check_response(url: str, if_unavailable: str) -> AsyncIterator[Finding]:
    try:
        reply = await ask_relay(url)
    except RegistryUnavailable as error:
        advice = "" if isinstance(error.__cause__, PinMismatch) else if_unavailable
        yield wrong("relay", printable(error.detail), advice)
        return
    facts = facts_of(reply)
    if (clock := reply.heard.wrong_clock(time.time())) is not None:
        text, _, advice = clock.partition(": ")
        yield wrong("clock", text, f"{advice}: timedatectl set-ntp true")
    else:
        yield good("clock", "the same as the relay's")
    if not facts:
        yield good("relay", "another implementation responds")
        return
    yield good("relay", f"{printable(str(facts.get('software', 'unknown')))} responds")
    names = facts.get("domains")
    if isinstance(names, list) and relay_of_url(url) not in names:
        shown = printable(", ".join(map(str, names[:5])))
        yield wrong("its name", f"it is known as {shown}, and not as {relay_of_url(url)}", "use that name in --relay")
