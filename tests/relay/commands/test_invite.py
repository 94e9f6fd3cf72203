"""`rmb-relay invite`: spans, mistakes, the code. From invitation to message: `tests/commands/test_join.py`."""

import io
from pathlib import Path

import pytest

from relay.cli import main
from relay.commands import invite
from relay.signin.invitations import Invitations, RelayDescription
from rmb_peer.protocol.invitation import Invitation, read_invitation
from tests.support.processes import run_here
from tests.support.services import emptied

KEY = bytes(range(32))


@pytest.mark.parametrize(
    ("text", "span_s"), [("7d", 604_800), ("12h", 43_200), ("30 MIN", 1800), ("2w", 1_209_600), ("never", None)]
)
def test_spans(text: str, span_s: int | None) -> None:
    """As people write them."""
    assert invite.read_span(text) == span_s


@pytest.mark.parametrize("text", ["", "7", "0d", "d", "-1d", "1y", "tomorrow", "123456w"])
def test_no_spans(text: str) -> None:
    """The error shows how to write one."""
    with pytest.raises(ValueError, match="as in 7d"):
        invite.read_span(text)


async def test_without_a_relay(tmp_path: Path, store_of_worker: str) -> None:
    """It says what is missing."""
    ended = await run_here(main, "invite", "--data", str(tmp_path))
    assert ended.code == 1 and "is a relay running there?" in ended.err
    async with emptied(store_of_worker):
        ended = await run_here(main, "invite", "--redis", store_of_worker)
        assert ended.code == 1 and "start it first" in ended.err and not ended.out
        ended = await run_here(main, "invite", "--redis", store_of_worker, "--revoke", "ann")
        assert ended.code == 1 and "no invitation for ann" in ended.err


async def test_by_admission(store_of_worker: str) -> None:
    """An open relay needs no ticket, and one with a list takes none."""
    async with emptied(store_of_worker) as store:
        invitations = Invitations(store, lambda: 0)
        await invitations.tell(RelayDescription("wss://a.test", KEY.hex(), (), "open", False))
        ended = await run_here(main, "invite", "--redis", store_of_worker, "--relay", "b.test")
        assert read_invitation(ended.out.decode()) == Invitation("wss://b.test", KEY)
        assert ended.err.startswith("rmb-relay invite: the relay is open")
        await invitations.tell(RelayDescription("wss://a.test", KEY.hex(), (), "list", False))
        ended = await run_here(main, "invite", "--redis", store_of_worker)
        assert ended.code == 1 and "--admission ticket" in ended.err


@pytest.mark.parametrize("flag", ["--json", "--for=ann", "--expires=never", "--once"])
async def test_it_says_when_many_sites_can_join(store_of_worker: str, flag: str) -> None:
    async with emptied(store_of_worker) as store:
        await Invitations(store, lambda: 0).tell(RelayDescription("wss://a.test", KEY.hex(), (), "ticket", False))
        ended = await run_here(main, "invite", "--redis", store_of_worker, flag)
    assert ("any number of sites" in ended.err) == (flag != "--once")
    assert len(ended.out.splitlines()) == 1


async def test_an_output_file_is_checked_before_the_ticket_is_stored(store_of_worker: str, tmp_path: Path) -> None:
    file = tmp_path / "ann.txt"
    async with emptied(store_of_worker) as store:
        invitations = Invitations(store, lambda: 0)
        await invitations.tell(RelayDescription("wss://a.test", KEY.hex(), (), "ticket", False))
        ended = await run_here(main, "invite", "--redis", store_of_worker, "--output", str(file))
        assert (ended.code, ended.out) == (0, b"")
        ticket = read_invitation(file.read_text()).ticket
        assert ticket and ticket not in ended.err and file.stat().st_mode & 0o777 == 0o600
        ended = await run_here(main, "invite", "--redis", store_of_worker, "--output", str(file))
        assert ended.code == 2 and read_invitation(file.read_text()).ticket == ticket
        assert len(await invitations.listed()) == 1


class Terminal(io.StringIO):
    def isatty(self) -> bool:
        return True


def test_the_code(monkeypatch: pytest.MonkeyPatch) -> None:
    """Drawn where it has room; nothing half otherwise."""
    text = Invitation("wss://relay.example.org", KEY, ticket="gUfRNEzQ0-vZk3gM0p3nSw").text()
    monkeypatch.setenv("COLUMNS", "100")
    monkeypatch.setenv("LINES", "50")
    assert invite._qr_code(text).count("\n") > 15
    monkeypatch.setenv("LINES", "20")
    assert invite._qr_code(text) == ""
