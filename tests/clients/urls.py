"""One table of Redis URLs. Each leads to lisbon's Redis, through a front with or without TLS."""

import ssl
from urllib.parse import quote

from rmb_peer.embedded.valkey_socket import socket_path
from tests.clients.calling import failure
from tests.support.certificates import authority_pem, issue
from tests.support.tcp_proxy import TcpProxy

PASSWORD = "s3cret/#?@:+ &%é"

ACCEPTED = (
    "redis://odd:{encoded}@127.0.0.1:{plain}",
    "redis://odd:{raw}@127.0.0.1:{plain}/0",
    "valkey://odd:{encoded}@127.0.0.1:{plain}",
    "redis://127.0.0.1:{plain}?username=odd&password={encoded}&socket_keepalive=true&health_check_interval=30",
    "REDIS://odd:{encoded}@127.0.0.1:{plain}",
    "rediss://odd:{encoded}@localhost:{named}?ssl_ca_certs={authority}",
    "valkeys://odd:{encoded}@127.0.0.1:{tls}?ssl_ca_certs={authority}",
    "rediss://odd:{encoded}@127.0.0.1:{tls}?ssl_cert_reqs=none",
    "rediss://odd:{encoded}@127.0.0.1:{mutual}?ssl_ca_certs={authority}&ssl_certfile={certificate}&ssl_keyfile={key}",
)

REJECTED = (
    "http://odd:{encoded}@127.0.0.1:{plain}",
    "reddis://odd:{encoded}@127.0.0.1:{plain}",
    "redis://odd:{encoded}@127.0.0.1:{plain}?replicas=some",
)
"""Before any connection."""

UNENCRYPTED = (
    "redis://odd:{encoded}@127.0.0.1:{plain}?ssl_ca_certs={authority}",
    "redis://odd:{encoded}@127.0.0.1:{plain}?ssl_certfile={certificate}",
)
"""Python and Go reject these. The others warn, because 0.7.0 accepted them."""

UNKNOWN = (
    "rediss://odd:{encoded}@127.0.0.1:{tls}?ssl_cert_reqs=none&ssl_ca_cert={authority}",
    "rediss://odd:{encoded}@127.0.0.1:{tls}?ssl_ca_certs={authority}&ssl_cert_reqs=CERT_REQUIRED",
)
"""Python rejects these, and the others warn."""

UNTRUSTED = (
    "rediss://odd:{encoded}@127.0.0.1:{tls}",
    "rediss://odd:{encoded}@127.0.0.1:{tls}?ssl_cert_reqs=optional",
)


class _Front(TcpProxy):
    has_traffic = False

    async def to_server(self, data, connection):
        self.has_traffic |= bool(data)
        return data


def _context(files, *, needs_name=False, needs_certificate=False):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(*files)
    if needs_name:
        context.sni_callback = lambda _, name, __: None if name else ssl.ALERT_DESCRIPTION_UNRECOGNIZED_NAME
    if needs_certificate:
        context.load_verify_locations(cadata=authority_pem().decode())
        context.verify_mode = ssl.CERT_REQUIRED
    return context


async def urls_mean_the_same(bench):
    await bench.lisbon.redis.execute_command("ACL", "SETUSER", "odd", "on", f">{PASSWORD}", "~*", "+@all")
    socket = str(socket_path((bench.lisbon.home / "rmb-gateway/store").resolve()))
    files = issue(1).write(bench.root, "front")
    certificate, key = issue(2).write(bench.root, "client")
    (authority := bench.new_path()).write_bytes(authority_pem())
    async with (
        _Front(socket) as plain,
        _Front(socket, tls=_context(files)) as tls,
        _Front(socket, tls=_context(files, needs_name=True)) as named,
        _Front(socket, tls=_context(files, needs_certificate=True)) as mutual,
    ):
        values = {"plain": plain.port, "tls": tls.port, "named": named.port, "mutual": mutual.port}
        values |= {"authority": authority, "certificate": certificate, "key": key}
        values |= {"raw": PASSWORD, "encoded": quote(PASSWORD, safe="")}
        strict = {"python": UNENCRYPTED + UNKNOWN, "go": UNENCRYPTED}.get(bench.language.name, ())
        for form in REJECTED + strict:
            outcome = await bench.open(form.format_map(values)) or await bench.ask("call", json=1, timeout=1)
            assert failure(outcome)[0] in (400, None), (form, outcome)
            assert "s3cret" not in outcome["error"]["message"], form
        for form in UNTRUSTED:
            outcome = await bench.open(form.format_map(values)) or await bench.ask("call", json=1, timeout=1)
            assert failure(outcome) == (503, False)
        assert not (plain.has_traffic or tls.has_traffic)
        for form in (one for one in ACCEPTED + UNENCRYPTED + UNKNOWN if one not in strict):
            print(form)
            earlier = bench.caller_log()
            assert not await bench.open(form.format_map(values))
            assert "uid" in await bench.ask("send", site="faro", json=1, keep=5, timeout=30)
            logged = bench.caller_log().removeprefix(earlier)
            assert ("is ignored" in logged) == (form not in ACCEPTED)
            assert ("nothing is encrypted" in logged) == (form in UNENCRYPTED)
        await bench.close()
