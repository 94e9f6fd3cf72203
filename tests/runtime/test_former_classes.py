"""A program cannot tell a released class from the adapter that stands in for it."""

from importlib.resources import files
from pkgutil import resolve_name
from types import SimpleNamespace

from rmb_peer.bridges.nats.peeker import reader
from rmb_peer.former.bridge_parts import Peeker
from rmb_peer.former.durable_parts import Allowance
from rmb_peer.former.gateway_paths import CancelCommand
from rmb_peer.queues.records.journal import Journal

PLACES = files("rmb_peer.runtime").joinpath("former_names.txt").read_text(encoding="utf-8").split()
ADAPTERS = sorted({place for place in PLACES if ".former." in place and ("parts:" in place or "paths:" in place)})


def made_by_the_product(retention):
    return reader(None, SimpleNamespace(name="JOBS", retention=retention), ["jobs"], 0)


def test_a_released_function_returns_the_released_class():
    assert isinstance(made_by_the_product("workqueue"), Peeker)
    assert not isinstance(made_by_the_product("limits"), Peeker)


def test_a_program_s_subclass_has_only_its_own_instances():
    class Own(Peeker):
        pass

    assert isinstance(Own(None, "JOBS", ["jobs"], 0), Peeker)
    assert not isinstance(made_by_the_product("workqueue"), Own)


def test_each_adapter_includes_its_current_class():
    classes = [found for found in map(resolve_name, ADAPTERS) if isinstance(found, type)]
    assert Peeker in classes
    assert [one for one in classes if not issubclass(one.__bases__[0], one) or issubclass(int, one)] == []


def test_none_stands_for_an_argument_s_default():
    allowance = Allowance(1000, 50, 0, {"7": 0}, lanes=None)
    assert allowance.queue_for("7", "key") == Allowance(1000, 50, 0, {"7": 0}).queue_for("7", "key")


async def test_none_stands_for_an_absent_collaborator():
    command = CancelCommand(None, None, Journal(), None, None, end_durable=None)
    assert await command.end_durable("7 uid") is None
