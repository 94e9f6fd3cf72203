"""The botocore session without documentation, and its fallback."""

from types import SimpleNamespace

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
