"""The released constructors of the parts of bridges and topics still build them from their released arguments."""

import re
from pkgutil import resolve_name
from unittest.mock import MagicMock

import pytest
from nacl.signing import SigningKey

from rmb_peer.bridges.configuration.bucket_settings import BucketSettings
from rmb_peer.bridges.configuration.settings import BridgeSettings
from rmb_peer.bridges.s3.login import S3Login
from rmb_peer.gossip.core.config import Profile
from rmb_peer.protocol.identity import Identity
from tests.runtime.test_former_names import EARLIER, entries
from tests.support.ports import CLOSED

pytestmark = pytest.mark.filterwarnings("ignore::DeprecationWarning")

IDENTITY = Identity.from_mini(b"\1" * 32, "ed25519", bytes)

CLASSES = """
    bridges.following:Follower bridges.subscriber:Follower bridges.serving:MessageServer
    bridges.message_server:MessageServer bridges.nats.peeking:Peeker bridges.nats.peeker:Peeker
    bridges.objects.audit:Comparison bridges.objects.change_feed:ChangeFeed bridges.objects.serving:ObjectServer
    bridges.objects.server:ObjectServer gossip.core.hyparview:HyParView gossip.core.hyparview:Membership
    gossip.core.liveness:Liveness gossip.core.topic:Topic protocol.gossip.topic:Topic gossip.envelopes:Envelopes
    gossip.signatures:Signatures gossip.iroh_nodes:IrohNodes gossip.iroh_topic:IrohTopic
""".split()  # noqa: SIM905


def argument(name):
    plain = {"key": SigningKey(bytes(32)), "profile": Profile.gateways(), "topic": bytes(32), "me": 1}
    return plain.get(name, MagicMock(key=bytes(32)))


@pytest.mark.parametrize("place", CLASSES)
@pytest.mark.parametrize("by_name", [False, True])
async def test_the_required_arguments_are_enough(place, by_name):
    kind = resolve_name(f"rmb_peer.{place}")
    assert kind.__module__.startswith("rmb_peer.former.")
    module, name = f"rmb_peer.{place}".split(":")
    parameters = next(entry[3] for entry in entries(EARLIER) if entry[:3] == (module, name, ""))
    arguments = {name: argument(name) for name in re.findall(r"(\w+)[,)]", parameters)}
    assert isinstance(kind(**arguments) if by_name else kind(*arguments.values()), kind.__base__)


def test_a_bridge_reports_what_is_assigned_to_it():
    bridge = resolve_name("rmb_peer.bridges.app:Bridge")(BridgeSettings(), IDENTITY)
    assert bridge.status()["name_problems"] == []
    bridge.name_problems = lambda: ["hq has another holder"]
    assert bridge.status()["name_problems"] == ["hq has another holder"]


@pytest.mark.parametrize("module", ["room", "buckets"])
async def test_buckets_have_no_guests(module, tmp_path):
    kind = resolve_name(f"rmb_peer.bridges.objects.{module}:Buckets")
    settings = BucketSettings(S3Login(f"http://127.0.0.1:{CLOSED}"))
    buckets = kind("tests", argument("key"), settings, tmp_path, MagicMock(), bool, MagicMock())
    assert not buckets.server.is_guest(7)
    await buckets.close()
