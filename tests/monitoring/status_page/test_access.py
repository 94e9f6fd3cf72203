"""Who may see the page: somebody at the machine, or with the token; nobody who only looks like it."""

from base64 import b64encode
from pathlib import Path

import pytest
from multidict import CIMultiDict

from rmb_peer.monitoring.status_page.access import Access, is_from_the_page, may_be_rebound, read_token
from rmb_peer.protocol.errors import BadRequest

TOKEN = "0123456789abcdefg"


def basic(password: str) -> str:
    return "Basic " + b64encode(f"anybody:{password}".encode()).decode()


@pytest.mark.parametrize("host", ["localhost:9100", "LOCALHOST", "127.0.0.1:9100", "[::1]:9100", "[::1]", "127.0.0.1"])
@pytest.mark.parametrize("peer", ["127.0.0.1", "::1", "::ffff:127.0.0.1"])
def test_at_the_machine(peer: str, host: str) -> None:
    """No token, whatever the address is called."""
    assert Access().answer(peer, CIMultiDict(Host=host)) == "welcome"
    assert Access(at_machine=False).answer(peer, CIMultiDict(Host=host)) == "closed"


def test_a_token_is_required_from_local_clients_too() -> None:
    """A plain `proxy_pass` of nginx sends exactly this."""
    assert Access(TOKEN).answer("127.0.0.1", CIMultiDict(Host="127.0.0.1:9100")) == "who are you"
    assert Access(TOKEN).answer("127.0.0.1", CIMultiDict(Host="127.0.0.1", Authorization=basic(TOKEN))) == "welcome"


@pytest.mark.parametrize(
    ("peer", "headers"),
    [
        ("192.0.2.1", {"Host": "localhost"}),
        (None, {"Host": "localhost"}),
        ("127.0.0.1", {}),
        ("127.0.0.1", {"Host": "rebound.example.org:9100"}),
        ("127.0.0.1", {"Host": "localhost.example.org"}),
        ("127.0.0.1", {"Host": "localhost", "x-forwarded-for": "192.0.2.1"}),
        ("127.0.0.1", {"Host": "localhost", "via": "1.1 proxy"}),
        ("127.0.0.1", {"Host": "localhost", "forwarded": "for=192.0.2.1"}),
    ],
)
def test_who_is_elsewhere(peer: str | None, headers: dict[str, str]) -> None:
    """Another machine, a web server that passes strangers on, a name of another site that leads here."""
    assert Access().answer(peer, CIMultiDict(headers)) == "closed"
    assert Access(TOKEN).answer(peer, CIMultiDict(headers)) == "who are you"
    for right in (basic(TOKEN), f"Bearer {TOKEN}"):
        assert Access(TOKEN).answer(peer, CIMultiDict(headers, Authorization=right)) == "welcome"


@pytest.mark.parametrize(
    "wrong",
    [
        "",
        "Basic",
        "Basic ?",
        "Basic ää",
        "Basic \udce4",
        "Basic /w==",
        basic("x"),
        basic(""),
        "Bearer ",
        f"Digest {TOKEN}",
    ],
)
def test_wrong_tokens(wrong: str) -> None:
    """Also what cannot be read is only wrong."""
    assert Access(TOKEN).answer("192.0.2.1", CIMultiDict(Authorization=wrong)) == "who are you"


def test_the_token_file(tmp_path: Path) -> None:
    """As people save it; a short one is refused, and none is shown."""
    file = tmp_path / "token"
    assert read_token(None) is None
    with pytest.raises(BadRequest, match="cannot read"):
        read_token(file)
    file.write_text(f'"{TOKEN}"\n')
    assert read_token(file) == TOKEN and TOKEN not in repr(Access(TOKEN))
    file.write_text("secretsecret123")
    with pytest.raises(BadRequest, match="16 characters") as error:
        read_token(file)
    assert "secretsecret" not in str(error.value)


@pytest.mark.parametrize(
    ("written", "former", "is_accepted"),
    [
        ("aB" * 32, "0x" + "aB" * 32, True),
        ("Zm9vYmFy+QmF6/UXV4IQ==", "zm9vymfy qmf6/uxv4iq", True),
        ("A-+-+-+-+-+-+-+-+", "a", False),
    ],
)
def test_a_token_works_as_written_and_in_its_former_form(
    tmp_path: Path, written: str, former: str, is_accepted: bool
) -> None:
    (tmp_path / "token").write_text(written + "\n")
    access = Access(read_token(tmp_path / "token"))
    answers = [access.answer("192.0.2.1", CIMultiDict(Authorization=basic(one))) for one in (written, former)]
    assert answers == ["welcome", "welcome" if is_accepted else "who are you"]


def test_a_new_token_in_the_file_replaces_the_old_one(tmp_path):
    (file := tmp_path / "token").write_text(TOKEN)
    access = Access.read(file)

    def welcome():
        tokens = (TOKEN, TOKEN[::-1], "", "short")
        return [one for one in tokens if access.answer(None, {"Authorization": f"Bearer {one}"}) == "welcome"]

    assert welcome() == [TOKEN]
    file.write_text(TOKEN[::-1])
    assert welcome() == [TOKEN[::-1]]
    file.unlink()
    assert welcome() == [TOKEN[::-1]]
    file.write_text("short")
    assert welcome() == []


def test_a_mapped_address_of_another_machine_is_not_local() -> None:
    assert Access().answer("::ffff:192.0.2.1", {"Host": "localhost"}) == "closed"


@pytest.mark.parametrize("browser", [{"Accept-Language": "en"}, {"User-Agent": "Mozilla/5.0"}])
def test_a_browser_with_a_foreign_host_name_may_be_rebound(browser: dict[str, str]) -> None:
    assert may_be_rebound("127.0.0.1", browser | {"Host": "rebound.example.org"})
    assert not may_be_rebound("127.0.0.1", browser | {"Host": "localhost"})


def test_an_action_needs_the_header_and_the_origin_of_the_page() -> None:
    assert is_from_the_page({"RMB-Page": "1"})
    assert not is_from_the_page({})
    assert not is_from_the_page({"RMB-Page": "1", "Sec-Fetch-Site": "cross-site"})
