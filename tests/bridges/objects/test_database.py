"""The SQLite connection that a bridge's threads share."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from threading import Barrier

import pytest

from rmb_peer.bridges.objects.database import Database
from rmb_peer.bridges.objects.publisher_db import open_published
from rmb_peer.protocol.errors import OtherError


@pytest.mark.parametrize("use", ["look", "change"])
def test_a_request_during_the_shutdown_gets_an_error_without_a_traceback(tmp_path, use):
    database = open_published(tmp_path)
    database.close()
    with pytest.raises(OtherError, match="is stopping"), getattr(database, use)() as rows:
        rows.execute("SELECT 1")


def test_programs_that_create_it_at_once_apply_each_migration_once(tmp_path):
    migrations = ["CREATE TABLE runs (n);", "INSERT INTO runs VALUES (1);"]
    together = Barrier(4)

    def create(_):
        together.wait()
        with closing(Database(tmp_path / "new/a.sqlite", migrations, "FULL")) as database, database.look() as rows:
            return rows.execute("SELECT n FROM runs").fetchall()

    with ThreadPoolExecutor(4) as threads:
        assert list(threads.map(create, range(4))) == [[(1,)]] * 4
