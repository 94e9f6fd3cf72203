"""The form of site names."""

import pytest

from rmb_peer.protocol.errors import BadRequest
from rmb_peer.protocol.site_names import check_site_name, split_sites


@pytest.mark.parametrize("name", ["a", "lisbon", "site-7", "a" * 63])
def test_valid_names(name):
    assert check_site_name(name) == name


@pytest.mark.parametrize("name", ["", "7", "-a", "Lisbon", "a.b", "a\n", "é", "a" * 64, 7, None])
def test_invalid_names(name):
    with pytest.raises(BadRequest, match="is not a site name"):
        check_site_name(name)


def test_ids_and_names_are_separated_in_order():
    assert split_sites(iter([8, "porto", 7, "lisbon"])) == ((8, 7), ("porto", "lisbon"))
