"""The `bridge confirm` that a problem prints releases only its own subscription."""

import tomllib
from contextlib import closing

import pytest

from rmb_peer.bridges.configuration import toml_settings
from rmb_peer.bridges.core.changes import GONE
from rmb_peer.bridges.objects.status import of_follower
from rmb_peer.bridges.objects.subscriber import BucketFollower
from rmb_peer.bridges.objects.subscriber_db import open_subscribed
from rmb_peer.bridges.problems import state_problems
from rmb_peer.commands import bridge
from tests.bridges.objects.test_subscriber_db import AUTHOR, NEW, change, wanted
from tests.support.offers import offered

pytestmark = pytest.mark.slow

SUBSCRIPTIONS = ((1, "photos", "all"), (2, "photos", "all"), (1, "scans", "all"), (1, "exports", "photos"))
"""Each name of the first also fits another."""


def hold(follower):
    notes = follower.notes
    notes.note([change(1, "a", NEW)], 1, is_all=True)
    notes.held([(wanted(notes)[0], "etag")])
    notes.note([change(2, "a", GONE)], 2, is_all=True)
    follower.deletions.review(0)


def keep(follower):
    follower.notes.keep([("a", "etag")])


def problems_of(follower):
    follower.failures.feed = "a long error " * 40
    buckets = {"published": [], "subscribed": [of_follower(follower.subscription.source, follower)]}
    status = {"relay": True, "nats": "", "published": [], "subscribed": [], "buckets": buckets}
    return "\n".join(f"{one.cause}\n{one.remedy}" for one in state_problems(status))


@pytest.mark.parametrize("cause", [hold, keep])
def test_the_printed_command_releases_one_subscription_and_the_bare_one_lists_the_rest(tmp_path, capsys, cause):
    text = f'relay = "ws://127.0.0.1:1"\ndata = "{tmp_path}"\n'
    for twin, remote, local in SUBSCRIPTIONS:
        text += f'[[bridge.subscribe.buckets]]\ntwin = {twin}\nbucket = "{remote}"\nlocal-bucket = "{local}"\n'
        text += f'prefix = "{twin}/{remote}/"\nmax-delete = 0\n'
    config = tmp_path / "gateway.toml"
    config.write_text(text)

    def run(*words):
        return bridge.main([*words, "--config", str(config)])

    with closing(open_subscribed(tmp_path / "objects")) as database:
        followers = [
            BucketFollower("tests", AUTHOR, (one.twin,), one, None, database, tmp_path, None, bool, None, set())
            for one in toml_settings.read(tomllib.loads(text)).buckets.subscribe
        ]
        for follower in followers:
            cause(follower)
        assert run("confirm", "--bucket", "photos", "--source", "3") == 2
        assert run(*offered(problems_of(followers[0]), "rmb-peer bridge confirm --bucket")[2:]) == 0
        assert [len(wanted(one.notes)) for one in followers] == [1, 0, 0, 0]
    capsys.readouterr()
    assert run("confirm") == 0
    assert capsys.readouterr().out.splitlines()[1:] == [
        f"  1 in {local}, the copy of {remote} from twin {twin}" for twin, remote, local in SUBSCRIPTIONS[1:]
    ]
