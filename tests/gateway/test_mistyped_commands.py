"""A name counts as mistyped if it is within two edits of a working command."""

import pytest

from rmb_peer.gateway.monitoring.mistyped_commands import intended_commands


@pytest.mark.parametrize(
    "name", ["stock.cuont", "stock.coun", "stock.cou", "xstock.countx", "Stock_count", "tock.ount"]
)
def test_two_edits_are_a_typing_error(name):
    assert intended_commands([name], ["price", "stock.count"]) == {name: "stock.count"}


@pytest.mark.parametrize("name", ["stock.co", "stock.counters", "Stock_Count", "sotck.cuont", ""])
def test_three_edits_are_another_command(name):
    assert intended_commands([name], ["price", "stock.count"]) == {}
