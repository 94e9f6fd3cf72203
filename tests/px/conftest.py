"""Fixtures for the tests of px."""

import pytest

from tests.px.members import Members


@pytest.fixture
async def members(tmp_path):
    """In a folder whose path is too long for a socket."""
    members = Members(tmp_path / ("cluster" * 15))
    yield members
    await members.stop("".join(members.nodes))
