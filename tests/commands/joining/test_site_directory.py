"""The files and ports that `join` chooses. No relay is contacted."""

from dataclasses import replace

import pytest

from rmb_peer.commands.joining.directory import SiteDirectory
from rmb_peer.gateway.configuration.config import load_site
from rmb_peer.protocol.errors import BadRequest
from rmb_peer.protocol.invitation import Invitation, read_invitation
from rmb_peer.transport.tickets import Tickets
from tests.support.site_directory import prepare

pytestmark = pytest.mark.slow

A = Invitation("wss://a.test", bytes(32), ticket="one")
B = Invitation("wss://b.test:8443", bytes(32), ticket="two", tls_pin="sha256/" + "A" * 43 + "=")


def tickets(folder):
    config = load_site(folder)
    return [Tickets(config.relay_ticket_file, config.relay).of(url) for url in config.relay]


@pytest.mark.parametrize("first", ["one", None])
@pytest.mark.parametrize("second", ["two", None])
def test_a_second_relay_keeps_edits_and_the_directory_moves(first, second, tmp_path):
    file = prepare(tmp_path / "site", replace(A, ticket=first), "embedded")
    edits = '# only Ghent\nallow = ["2:*"]\n[names]\nghent = 2\n'
    file.write_text("\ufeff" + file.read_text() + edits, newline="\r\n")
    prepare(file.parent, replace(B, ticket=second), None)
    moved = file.parent.rename(tmp_path / "moved")
    config = load_site(moved)
    assert (config.relay, config.relay_pin) == ((A.relay, B.relay), (f"b.test:8443={B.tls_pin}",))
    assert (config.data, config.allow, len(config.names)) == (moved / "store", ("2:*",), 1)
    assert "# only Ghent" in (moved / file.name).read_text() and config.http.startswith("127.0.0.1:")
    assert tickets(moved) == [first, second]


def test_a_new_invitation_replaces_ticket_and_pin(tmp_path):
    prepare(tmp_path, A, "embedded")
    (tmp_path / "ticket").write_text("one  # from Ann\n")
    prepare(tmp_path, B, None)
    pin = "sha256/" + "B" * 42 + "A="
    assert SiteDirectory(tmp_path, B, None).replaced_pins() == []
    assert SiteDirectory(tmp_path, replace(B, tls_pin=pin), None).replaced_pins() == [f"b.test:8443={B.tls_pin}"]
    prepare(tmp_path, replace(B, ticket="three", tls_pin=pin), None)
    assert (tmp_path / "ticket").read_text() == "# from Ann\na.test one\nb.test:8443 three\n"
    assert load_site(tmp_path).relay_pin == (f"b.test:8443={pin}",)


def test_a_fifth_relay_is_rejected(tmp_path):
    for name in "abcd":
        prepare(tmp_path, replace(A, relay=f"wss://{name}.test"), "embedded")
    with pytest.raises(BadRequest, match="at most 4"):
        prepare(tmp_path, replace(A, relay="wss://e.test"), None)


def test_another_identity_is_not_overwritten(tmp_path):
    for name in "ab":
        prepare(tmp_path / name, A, "embedded")
    with pytest.raises(BadRequest, match="another identity"):
        SiteDirectory(tmp_path / "a", A, None, tmp_path / "b/me.mnemonic")
    (tmp_path / "a/gateway.toml").unlink()
    with pytest.raises(BadRequest, match="if a failed `join` left it"):
        SiteDirectory(tmp_path / "a", replace(A, ticket=None), "embedded", tmp_path / "b/me.mnemonic")


def test_the_ca_is_kept_without_a_private_key(tmp_path, monkeypatch):
    certificate = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n"
    (tmp_path / "both.pem").write_text(certificate + certificate.replace("CERTIFICATE", "PRIVATE KEY"))
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "both.pem"))
    assert load_site(prepare(tmp_path / "a", A, "embedded")).ca_file.read_text() == certificate
    assert load_site(prepare(tmp_path / "pinned", B, "embedded")).ca_file is None


@pytest.mark.parametrize("redis", [None, "embedded"])
def test_a_site_without_a_network_gets_a_private_redis(redis, tmp_path):
    assert load_site(prepare(tmp_path, A, redis)).redis == "embedded:socket"


def test_only_a_new_site_takes_the_pin_of_the_registry(tmp_path):
    invitation = read_invitation(replace(B, registry=("https://a.test",), registry_pin=B.tls_pin).text())
    prepare(tmp_path / "old", A, "embedded")
    old, new = (load_site(prepare(tmp_path / name, invitation, "embedded")) for name in ("old", "new"))
    assert new.relay_pin == (f"a.test={B.tls_pin}", *old.relay_pin)
