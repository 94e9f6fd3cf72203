"""The SQLite connection that a bridge's threads share."""

import pytest

from rmb_peer.bridges.objects.publisher_db import open_published
from rmb_peer.protocol.errors import OtherError


@pytest.mark.parametrize("use", ["look", "change"])
def test_a_request_during_the_shutdown_gets_an_error_without_a_traceback(tmp_path, use):
    database = open_published(tmp_path)
    database.close()
    with pytest.raises(OtherError, match="is stopping"), getattr(database, use)() as rows:
        rows.execute("SELECT 1")
