"""The `other: ` prefix stays in errors for programs, and is neither printed nor logged."""

import pytest

from relay.commands.common import complain as relay_complain
from rmb_peer.commands import run
from rmb_peer.commands.shared.command_line import complain
from rmb_peer.protocol.errors import OtherError
from rmb_peer.runtime.display.error_text import without_wire_prefix


@pytest.mark.parametrize(
    ("text", "shown"),
    [
        ("other: no relay", "no relay"),
        ("other: other: no relay", "no relay"),
        ("gateway: error 500: other: no relay", "gateway: error 500: no relay"),
        ("cannot use Redis (other: timeout)", "cannot use Redis (timeout)"),
        ("each connection ends the other: give one", "each connection ends the other: give one"),
        ("another: one", "another: one"),
    ],
)
def test_only_the_prefix_is_removed(text: str, shown: str) -> None:
    """The word stays where it is part of a sentence."""
    assert without_wire_prefix(text) == shown


def test_commands_print_errors_without_the_prefix(capsys: pytest.CaptureFixture[str]) -> None:
    """The exception keeps the prefix, because its text is sent to clients."""
    error = OtherError("no relay")
    complain("rmb-peer call", str(error))
    relay_complain("twins", str(error))
    assert capsys.readouterr().err == "rmb-peer call: no relay\nrmb-relay twins: no relay\n"
    assert str(error) == "other: no relay"


def test_a_gateway_that_cannot_start_prints_no_prefix(monkeypatch, capsys) -> None:
    """The gateway does not print its last line through `complain`."""

    def fail(*_: object, **_options: object) -> None:
        raise OtherError("another gateway uses this Redis")

    monkeypatch.setattr("rmb_peer.runtime.processes.server.run_until_signalled", fail)
    monkeypatch.setattr("rmb_peer.runtime.logs.setup_logging", lambda *_: None)
    assert run.main(["--seed", "0x" + "11" * 32]) == 1
    assert capsys.readouterr().err == "rmb-peer: another gateway uses this Redis\n"
