"""Tickets of topics as chat programs hand them on, and the file that `topic ticket` appends to."""

import io
import sys

import pytest

from rmb_peer.commands import topic
from rmb_peer.commands.topic.iroh_join import _ticket_from_input
from rmb_peer.direct.core.addresses import Address
from rmb_peer.gossip.closed_topics import read_tickets
from rmb_peer.gossip.core.tickets import Ticket
from rmb_peer.gossip.iroh_topic import read_ticket, ticket_text
from rmb_peer.protocol.errors import BadRequest
from tests.support.pasting import pasted_forms

FIRST, SECOND = Ticket("news", bytes(32), (7,)), Ticket("logs", bytes(range(32)))
FORMS = pasted_forms(FIRST.to_text())
WITHOUT_WORDS = [form for form in FORMS if form not in ("command", "sentence")]


def test_every_form_is_read():
    assert {Ticket.from_text(text) for text in FORMS.values()} == {FIRST}


@pytest.mark.parametrize("form", WITHOUT_WORDS)
def test_in_a_file(form, tmp_path):
    (tmp_path / "tickets").write_text(f"{FORMS[form]}\n# next\n{SECOND.to_text()}\n", encoding="utf-8")
    assert read_tickets(tmp_path / "tickets") == [FIRST, SECOND]


@pytest.mark.parametrize("damaged", [FIRST.to_text()[1:], FIRST.to_text()[:-5], "r"])
def test_a_damaged_ticket_is_never_skipped(damaged, tmp_path):
    """Its topic would be open to everyone."""
    for text, line in ((f"{damaged}\n{SECOND.to_text()}", 1), (f"{SECOND.to_text()}\n{damaged}", 2)):
        (tmp_path / "tickets").write_text(text)
        with pytest.raises(BadRequest, match=f"line {line}"):
            read_tickets(tmp_path / "tickets")


def test_a_ticket_of_iroh_gossip(monkeypatch):
    swarm = bytes(range(32)), [Address(bytes(32), ("127.0.0.1:7",))]
    forms = pasted_forms(ticket_text(*swarm))
    for text in (*map(forms.get, WITHOUT_WORDS), f"rmb-peer topic join news --ticket {ticket_text(*swarm)}"):
        monkeypatch.setattr(sys, "stdin", io.StringIO(f"{text}\nnot read"))
        assert read_ticket(_ticket_from_input()) == swarm


def test_tickets_are_appended_only_to_tickets(tmp_path, capsys):
    (mnemonic := tmp_path / "mnemonic").write_text(words := "abandon " * 11 + "about")
    assert topic.main(["ticket", "news", "--out", str(mnemonic)]) == 1
    assert mnemonic.read_text() == words and "not a file of topic tickets" in capsys.readouterr().err
    for name in ("news", "logs"):
        assert topic.main(["ticket", name, "--out", str(tmp_path / "tickets")]) == 0
    assert len(read_tickets(tmp_path / "tickets")) == 2
