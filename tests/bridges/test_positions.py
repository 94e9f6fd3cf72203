"""A data directory that cannot hold positions is reported in one line."""

import pytest

from rmb_peer.bridges.state.positions import FILE, open_positions
from rmb_peer.protocol.errors import OtherError


async def test_a_data_directory_that_cannot_be_created(tmp_path):
    (tmp_path / "file").touch()
    with pytest.raises(OtherError, match="writable directory"):
        async with open_positions(None, tmp_path / "file"):
            pass


@pytest.mark.parametrize("content", ["{", "[]", '{"status": 1}'])
async def test_a_file_with_other_content(tmp_path, content):
    (tmp_path / FILE).write_text(content)
    with pytest.raises(OtherError, match="positions file"):
        async with open_positions(None, tmp_path):
            pass
