"""Builders of the real parts of a gateway. A collaborator that a test does not name does nothing."""

from rmb_peer.gateway.configuration.live_rules import LiveRules
from rmb_peer.gateway.monitoring.command_calls import CommandCalls
from rmb_peer.gateway.monitoring.status import StatusCollector
from tests.support.durable_parts import IGNORE, NO, returns


def new_rules(reloads, names):
    """Return the rules of a gateway that has no file."""
    return LiveRules(reloads, names, lambda: reloads.config)


def new_calls(wall_clock):
    return CommandCalls(wall_clock, NO)


def new_collector(**parts):
    absent = dict.fromkeys(("store_clock", "call", "app_problems"))
    return StatusCollector(rollbacks=returns(0), doubtful_leases=dict, save_next=IGNORE, **absent | parts)
