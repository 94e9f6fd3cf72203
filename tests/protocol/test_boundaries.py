"""What a relay has moved from one field into its neighbour is noticed, where it does not fit there."""

import pytest

from rmb_peer.protocol.boundaries import check_boundaries
from rmb_peer.protocol.challenge import challenge
from rmb_peer.protocol.errors import Displaced
from rmb_peer.protocol.pb.envelope_pb2 import Envelope


def request(command: str, payload: bytes = b"{}", **fields: str) -> Envelope:
    envelope = Envelope(uid="u", plain=payload, **fields)
    envelope.request.command = command
    return envelope


@pytest.mark.parametrize("schema", ["", "application/json", "text/plain; charset=utf-8"])
@pytest.mark.parametrize("command", ["vm.delete.preview", "vm.deleteall", "vm.delete/text/plain"])
def test_the_end_of_a_command_is_no_content_type(command: str, schema: str) -> None:
    """The signature fits both forms, and only the true one is taken."""
    true, cut = request(command, schema=schema), request("vm.delete", schema=command.removeprefix("vm.delete") + schema)
    assert challenge(true) == challenge(cut)
    check_boundaries(true)
    with pytest.raises(Displaced, match="content type"):
        check_boundaries(cut)
    check_boundaries(cut, any_schema=True)


def test_a_piece_of_a_payload_is_no_relay() -> None:
    """Neither its end nor its beginning."""
    true = request("run", b"rm -rf /srv/old.bak")
    end = request("run", b"rm -rf /srv")
    end.relays.append("/old.bak")
    head = request("run", b"/srv/old.bak", federation="rm -rf ")
    for changed in (end, head):
        assert challenge(true) == challenge(changed)
        with pytest.raises(Displaced, match="relay"):
            check_boundaries(changed)


@pytest.mark.parametrize(
    "schema",
    ["application/json", "Application/JSON", "text/plain;charset=utf-8", 'text/plain; a="b c"', "image/svg+xml"],
)
def test_what_programs_of_all_makes_send_is_taken(schema: str) -> None:
    """Go writes relays of both sides into the message, TypeScript its own; several stand in one text on tfchain."""
    envelope = request("calc.add", schema=schema, federation="relay.grid.tf_relay.02.grid.tf")
    envelope.relays.extend(["relay.grid.tf", "10.0.0.7:8080", "localhost", "[::1]:81"])
    check_boundaries(envelope)


@pytest.mark.parametrize("record", ["relay.example.com_", "_a.test", "a.test__B.test"])
def test_a_record_with_empty_parts_may_be_copied_into_federation(record: str) -> None:
    check_boundaries(request("calc.add", federation=record))


@pytest.mark.parametrize("moved", ["_", "a.test_rm -rf _"])
def test_separators_hide_no_moved_bytes(moved: str) -> None:
    with pytest.raises(Displaced, match="federation"):
        check_boundaries(request("calc.add", federation=moved))


def test_answers_may_say_what_they_like_of_their_content() -> None:
    """They have no command that could have been cut."""
    envelope = Envelope(uid="u", plain=b"x", schema="my own")
    envelope.response.SetInParent()
    check_boundaries(envelope)
    envelope.relays.append("rm -rf")
    with pytest.raises(Displaced):
        check_boundaries(envelope)
