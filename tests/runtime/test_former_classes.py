"""A program cannot tell a released class from the adapter that stands in for it."""

from importlib.resources import files
from pkgutil import resolve_name
from types import SimpleNamespace

from rmb_peer.bridges.nats.peeker import reader
from rmb_peer.former.bridge_parts import Peeker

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
