"""Who is accepted as a member."""

import datetime
import shutil
import stat
import subprocess
from contextlib import nullcontext

import pytest
from cryptography.hazmat.primitives.asymmetric import ed25519, rsa
from cryptography.hazmat.primitives.serialization import Encoding

from rmb_peer.px import certs
from rmb_peer.px.certs import Credentials, NotProven, make_member, make_root, write_pair
from rmb_peer.px.commands.bootstrap import add_members, make_cluster, renew
from rmb_peer.px.settings import read_settings


def credentials(folder, root, name: str, roots=None, key=None) -> Credentials:
    write_pair(make_member(root, name, key=key), folder / f"{name}.pem", folder / f"{name}.key")
    path = folder / f"{name}-roots.pem"
    path.write_bytes(b"".join(one.certificate.public_bytes(Encoding.PEM) for one in roots or [root]))
    return Credentials(folder / f"{name}.pem", folder / f"{name}.key", path)


def chain(one: Credentials) -> list[bytes]:
    return [certificate.public_bytes(Encoding.DER) for certificate in one.chain]


def test_a_member_proves_its_name(tmp_path) -> None:
    """With its key, its own name, and the bytes that it signed."""
    root = make_root("test")
    alpha, beta = credentials(tmp_path, root, "alpha"), credentials(tmp_path, root, "beta")
    beta.verify("alpha", chain(alpha), alpha.sign(b"data"), b"data")
    for name, shown, signature, data, why in [
        ("gamma", chain(alpha), alpha.sign(b"data"), b"data", "does not have the name 'gamma'"),
        ("alpha", chain(alpha), beta.sign(b"data"), b"data", "signature is invalid"),
        ("alpha", chain(alpha), alpha.sign(b"data"), b"other", "signature is invalid"),
        ("alpha", [], b"", b"", "not accepted"),
        ("alpha", [b"noise"], b"", b"", "not accepted"),
    ]:
        with pytest.raises(NotProven, match=why):
            beta.verify(name, shown, signature, data)


def test_strangers_and_old_certificates_are_refused(tmp_path, monkeypatch) -> None:
    """Another root, and a certificate that has run out. Two roots in one file are both good."""
    root, other = make_root("one"), make_root("two")
    alpha = credentials(tmp_path, root, "alpha")
    stranger = credentials(tmp_path, other, "beta")
    with pytest.raises(NotProven, match="not accepted"):
        alpha.verify("beta", chain(stranger), stranger.sign(b""), b"")
    both = credentials(tmp_path, root, "gamma", [root, other])
    both.verify("beta", chain(stranger), stranger.sign(b""), b"")
    monkeypatch.setattr(certs, "MEMBER_DAYS", -1)
    monkeypatch.setattr(certs, "CLOCKS_DIFFER", datetime.timedelta(days=2))
    old = credentials(tmp_path, root, "delta")
    with pytest.raises(NotProven, match="not accepted"):
        alpha.verify("delta", chain(old), old.sign(b""), b"")


def test_one_more_member_and_new_certificates(tmp_path) -> None:
    """Everybody knows the new one; renewed certificates fit the keys that are there."""
    folder = tmp_path / "cluster"
    make_cluster(folder, ["alpha=10.0.0.1:7401", "beta=10.0.0.2:7401"], {"carrier": "tcp"})
    assert len(add_members(folder, ["gamma=10.0.0.3:7401"])) == 3
    for name in ("alpha", "beta", "gamma"):
        settings = read_settings(folder / f"{name}.json")
        assert ({peer.name for peer in settings.peers} | {name}, settings.carrier) == (
            {"alpha", "beta", "gamma"},
            "tcp",
        )
    before = (folder / "beta.pem").read_bytes()
    assert folder / "beta.pem" in renew(folder)
    assert (folder / "beta.pem").read_bytes() != before
    beta = Credentials(folder / "beta.pem", folder / "beta.key", folder / "root.pem")
    assert certs.days_left(beta.chain[0]) >= certs.MEMBER_DAYS - 1
    with pytest.raises(ValueError, match="is already a member"):
        add_members(folder, ["beta=10.0.0.2:7401"])


def test_files_of_a_cluster(tmp_path) -> None:
    """Keys are for their owner only, and nothing is overwritten."""
    folder = tmp_path / "cluster"
    configs = make_cluster(folder, ["alpha=10.0.0.1:7401", "beta=[::1]:7401"])
    assert [config.name for config in configs] == ["alpha.json", "beta.json"]
    assert stat.S_IMODE((folder / "alpha.key").stat().st_mode) == 0o600
    for members, why in [
        (["alpha=10.0.0.1:7401"], "exists"),
        (["alpha"], "NAME=HOST:PORT"),
        (["a b=c:1"], "cannot be"),
    ]:
        with pytest.raises(ValueError, match=why):
            make_cluster(folder if why == "exists" else tmp_path / "new", members)


@pytest.mark.parametrize(
    "make_key", [ed25519.Ed25519PrivateKey.generate, lambda: rsa.generate_private_key(65537, 2048)], ids=["ed", "rsa"]
)
def test_the_signature_of_each_key_type_is_verified(tmp_path, make_key) -> None:
    alpha = credentials(tmp_path, make_root("test"), "alpha", key=make_key())
    alpha.verify("alpha", chain(alpha), alpha.sign(b"data"), b"data")
    with pytest.raises(NotProven, match="signature is invalid"):
        alpha.verify("alpha", chain(alpha), alpha.sign(b"data"), b"other")


def test_a_root_of_the_same_name_is_another_root(tmp_path) -> None:
    alpha = credentials(tmp_path, make_root("test"), "alpha")
    credentials(tmp_path, make_root("test"), "beta")
    changed = Credentials(tmp_path / "alpha.pem", tmp_path / "alpha.key", tmp_path / "beta-roots.pem")
    assert alpha.has_trusted_issuer() and not changed.has_trusted_issuer()
    assert alpha.same_as(alpha) and not alpha.same_as(changed)


def test_no_member_is_named_like_the_files_of_the_root() -> None:
    with pytest.raises(ValueError, match="reserved"):
        make_member(make_root("test"), "Root")


def test_only_force_overwrites_and_only_a_file_of_the_same_kind(tmp_path) -> None:
    root = make_root("test")
    files = tmp_path / "root.pem", tmp_path / "root.key"
    write_pair(root, *files)
    write_pair(root, *files, force=True)
    with pytest.raises(ValueError, match="exists"):
        write_pair(root, *files)
    with pytest.raises((ValueError, OSError), match="private key"):
        write_pair(root, *reversed(files), force=True)


@pytest.mark.skipif(not shutil.which("openssl"), reason="needs openssl")
@pytest.mark.parametrize("flags", ["", "-addext keyUsage=digitalSignature"])
def test_a_root_may_lack_key_usage_but_not_forbid_signing(tmp_path, flags) -> None:
    command = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=ca -out ca -keyout key"
    subprocess.run([*command.split(), *flags.split()], cwd=tmp_path, check=True, capture_output=True)
    alpha = credentials(tmp_path, certs.read_pair(tmp_path / "ca", tmp_path / "key"), "alpha")
    with pytest.raises(NotProven, match="keyCertSign") if flags else nullcontext():
        alpha.verify("alpha", chain(alpha), alpha.sign(b""), b"")
