"""The botocore session without documentation, and its fallback."""

from types import SimpleNamespace

import pytest
from botocore.utils import parse_timestamp

from rmb_peer.bridges.s3 import lean_session


def test_service_models_have_no_documentation() -> None:
    operation = lean_session.lean_session().get_service_model("s3").operation_model("GetObject")
    assert (operation.http["method"], operation.documentation) == ("GET", "")


def test_an_unknown_loader_is_left_alone(monkeypatch) -> None:
    loader = SimpleNamespace()
    session = SimpleNamespace(get_component=lambda _: loader)
    monkeypatch.setattr(lean_session, "get_session", lambda: session)
    assert lean_session.lean_session() is session
    assert not vars(loader)


@pytest.mark.parametrize(
    "text", ["2024-02-29T23:59:58.123Z", "2024-02-29T23:59:58+01:00", "Thu, 29 Feb 2024 23:59:58 GMT", "0"]
)
def test_times_are_read_as_botocore_reads_them(text) -> None:
    assert lean_session._timestamp(text) == parse_timestamp(text)
