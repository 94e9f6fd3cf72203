"""A bucket subscription keeps its rows when its publisher gets a new key."""

from contextlib import closing

import pytest

from rmb_peer.bridges.core.changes import GONE
from rmb_peer.bridges.objects.key_change import file_under_twin
from rmb_peer.bridges.objects.subscriber_db import SubscribedBucket, known_author, open_subscribed
from tests.bridges.objects.test_subscriber_db import AUTHOR, OLD, WANTED, change, wanted

NEXT = b"b" * 32


@pytest.mark.parametrize("history", ["filed", "earlier release", "earlier release with both keys"])
def test_objects_stay_known_and_those_deleted_meanwhile_go(tmp_path, history):
    with closing(open_subscribed(tmp_path)) as database:
        if history == "filed":
            file_under_twin(database, WANTED, 7, AUTHOR, ())
        elif history == "earlier release with both keys":
            SubscribedBucket(database, NEXT, WANTED)
        notes = SubscribedBucket(database, AUTHOR, WANTED)
        notes.begin_anew(7)
        notes.note([change(1, "kept", OLD), change(2, "deleted", OLD)], 2, is_all=True)
        notes.held([(one, "etag") for one in wanted(notes)])

        earlier_keys = () if history == "filed" else (AUTHOR,)
        file_under_twin(database, WANTED, 7, NEXT, earlier_keys)
        notes = SubscribedBucket(database, NEXT, WANTED)
        assert (notes.number, notes.signed_changes(0, 10), known_author(database, WANTED)) == (0, [], NEXT)
        notes.note([change(1, "kept", OLD), change(3, "deleted", GONE)], 3, is_all=True)
        assert [(one.key, one.root, one.held_etag) for one in wanted(notes)] == [("deleted", GONE, "etag")]

        file_under_twin(database, WANTED, 8, b"c" * 32, ())
        file_under_twin(database, WANTED, 7, NEXT, earlier_keys)
        assert SubscribedBucket(database, b"c" * 32, WANTED).totals().held == 0
        assert SubscribedBucket(database, NEXT, WANTED).number == 3
