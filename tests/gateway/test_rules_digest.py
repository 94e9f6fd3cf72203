"""The digest by which gateways compare their access rules."""

import pytest

from rmb_peer.gateway.configuration.config import GatewayConfig
from rmb_peer.runtime.configuration.reloads import Reloads
from tests.support.gateway_parts import new_rules


def digest(**settings):
    return new_rules(Reloads(GatewayConfig(**settings)), lambda: None).digest()


@pytest.mark.parametrize(
    ("one", "other"),
    [
        ({"allow": ("7,8:a,b",)}, {"allow": ("8:b,a", "7:b", "07:a", "7:a")}),
        ({"deny": ("@ops:vm.**",), "group": ("ops=7,lisbon", "unused=9")}, {"deny": ("lisbon,7:vm.*",)}),
        ({"deny": ("*:vm.*", "7:vm.start,vm.*.x")}, {"deny": ("*:vm.*",)}),
        ({"allow": ("*:*", "7:a")}, {}),
        ({"allow": ("lisbon:a",), "names": ("lisbon=7",)}, {"allow": ("7:a",)}),
        ({"topic_members": ("t=7", "t=8")}, {"topic_members": ("t=8,7",)}),
    ],
)
def test_the_spelling_does_not_matter(one, other):
    assert digest(**one) == digest(**other)


def test_each_effect_matters():
    settings = [
        {},
        {"allow": ("7:a",)},
        {"deny": ("7:a",)},
        {"deny": ("7:a*",)},
        {"deny": ("7:a", "8:b")},
        {"deny": ("7:b", "8:a")},
        {"deny": ("lisbon:a",)},
        {"allow": ("nobody:*",), "group": ("nobody=",)},
        {"known_commands_only": True},
        {"known_commands_only": True, "allow": ("*:*", "7:a")},
        {"topic_members": ("t=lisbon",)},
        {"topic_members": ("t=porto",)},
    ]
    assert len({digest(**one) for one in settings}) == len(settings)
