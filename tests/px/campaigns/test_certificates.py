"""Certificates that others made, one that ends, and another root, with members that run."""

import datetime as dt
import signal

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from cryptography.x509.oid import ExtendedKeyUsageOID as Usage

from tests.px.campaigns.cluster import cluster, px, start
from tests.px.campaigns.writers import writing
from tests.support.waiting import until

pytestmark = [pytest.mark.long_simulation, pytest.mark.parametrize("carrier", ["quic", "tcp"])]

KEYS = {
    "p256": lambda: ec.generate_private_key(ec.SECP256R1()),
    "rsa": lambda: rsa.generate_private_key(65537, 2048),
    "ed25519": ed25519.Ed25519PrivateKey.generate,
}
YEAR_S = 365 * 86400


class Root:
    """An authority that owes nothing to `px certs`."""

    def __init__(self, name: str, *, constraints: bool = True) -> None:
        self._key, self._name = KEYS["p256"](), name
        usage = x509.KeyUsage(*[False] * 5, True, True, False, False)
        self.pem = self._sign(name, self._key, YEAR_S, [usage] + [x509.BasicConstraints(True, 0)] * constraints)

    def issue(self, member, *, key="p256", name=None, san=True, usages=None, life_s=YEAR_S) -> None:
        secret, name = KEYS[key](), name or member.name
        usages = [Usage.SERVER_AUTH, Usage.CLIENT_AUTH] if usages is None else usages
        extensions = [x509.BasicConstraints(False, None)] + [x509.SubjectAlternativeName([x509.DNSName(name)])] * san
        if usages:
            extensions += [x509.ExtendedKeyUsage(usages), x509.KeyUsage(True, *[False] * 8)]
        member.config.with_suffix(".pem").write_bytes(self._sign(name, secret, life_s, extensions))
        pem = secret.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
        member.config.with_suffix(".key").write_bytes(pem)

    def _sign(self, name: str, key, life_s: int, extensions: list) -> bytes:
        now, (issuer, subject) = dt.datetime.now(dt.UTC), (f"CN={one}" for one in (self._name, name))
        builder = (
            x509.CertificateBuilder(*map(x509.Name.from_rfc4514_string, (issuer, subject)), key.public_key())
            .serial_number(x509.random_serial_number())
            .not_valid_before(now - dt.timedelta(days=2))
            .not_valid_after(now + dt.timedelta(seconds=life_s))
            .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), False)
            .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(self._key.public_key()), False)
        )
        for extension in extensions:
            builder = builder.add_extension(extension, isinstance(extension, x509.BasicConstraints | x509.KeyUsage))
        return builder.sign(self._key, hashes.SHA256()).public_bytes(Encoding.PEM)


def trust(members, *roots: Root) -> None:
    members[0].config.with_name("root.pem").write_bytes(b"".join(root.pem for root in roots))


async def start_and_expect(member, takes_part: bool | None) -> None:
    """It gets an answer from the cluster; or it gets none, and a log says why. `None`: one of the two."""
    logs = {path: path.stat().st_size for path in member.config.parent.glob("*.log")}
    await member.start()

    async def is_answered() -> bool:
        return "number" in await member.ask({"read": True})

    async def is_decided() -> bool:
        said = b"".join(path.read_bytes()[size:] for path, size in logs.items()).lower()
        has_tried = member.process.returncode is not None or await member.ask({"status": True})
        return await is_answered() or (has_tried and b"certificate" in said)

    await until(is_answered if takes_part else is_decided)
    assert takes_part is not False or not await is_answered()


async def test_each_kind_of_certificate(carrier: str) -> None:
    """Those that every QUIC library accepts work; with a bad one a member stays out, and a log names the cause."""
    root, unfit = Root("ours"), Root("unfit", constraints=False)
    rows = {
        "RSA": (root, {"key": "rsa"}, True),
        "no usages": (root, {"usages": []}, True),
        "no SAN": (root, {"san": False}, False),
        "client only": (root, {"usages": [Usage.CLIENT_AUTH]}, True),  # over the links that it dials
        "Ed25519": (root, {"key": "ed25519"}, None),  # libraries differ; it works or is refused in words
        "root without constraints": (unfit, {}, True),  # as a server only: qh3 and OpenSSL take what is trusted
        "expired": (root, {"life_s": -86400}, False),
        "other root": (Root("ours"), {}, False),
        "other name": (root, {"name": "beta"}, False),
        "P-256": (root, {}, True),
    }
    async with cluster(carrier=carrier) as members:
        trust(members, root, unfit)
        for member in members:
            root.issue(member)
        await start(members)
        for row, (issuer, profile, expected) in rows.items():
            print(row)
            await members[2].kill()
            issuer.issue(members[2], **profile)
            await start_and_expect(members[2], expected)


async def test_a_certificate_ends_while_its_member_runs(carrier: str) -> None:
    """It has warned; new connections are refused, the others go on, and a new certificate needs no restart."""
    async with cluster(carrier=carrier) as members:
        alpha, beta, gamma = members
        trust(members, root := Root("ours"))
        for member in members:
            root.issue(member, life_s=20 if member is gamma else YEAR_S)
        ends = dt.datetime.now(dt.UTC) + dt.timedelta(seconds=21)
        await start(members)
        assert "px certs renew" in gamma.log
        async with writing(members) as writers:
            await until(lambda: dt.datetime.now(dt.UTC) > ends)
            await alpha.kill()
            await alpha.start()
            await alpha.until(lambda status: "certificate" in status["not_connected"].get("gamma", "").lower())
            await writers.more()
            root.issue(gamma)
            await beta.kill()
        await writers.judge([alpha, gamma])


async def test_a_new_root_without_a_stop(carrier: str) -> None:
    """Trust both, change the certificates, trust the new one. Then the old one opens nothing, and the new one all."""
    async with cluster(carrier=carrier) as members:
        old, new = Root("old"), Root("new")
        trust(members, old)
        for member in members:
            old.issue(member)
        await start(members)
        async with writing(members) as writers:
            for roots, renewed in [((old, new), ()), ((old, new), members), ((new,), ())]:
                trust(members, *roots)
                for member in renewed:
                    new.issue(member)
                for member in members:
                    member.process.send_signal(signal.SIGHUP)
                await writers.more()
            await px("status", members[0].config)
            late, me = members[2], members[2].settings["me"]
            late.config.with_name("both.pem").write_bytes(old.pem + new.pem)
            me["tls_config_info"]["ca_cert_path"] = "both.pem"
            for issuer in (old, new):
                await late.kill()
                late.configure(me=me)
                issuer.issue(late)
                await start_and_expect(late, issuer is new)
        await writers.judge(members)
        assert [member.life for member in members] == [1, 1, 3]
