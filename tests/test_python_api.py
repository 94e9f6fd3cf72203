"""The API of docs/reference/python-api.md changes only on purpose.

After a compatible addition, run `python -m tests.test_python_api` to rewrite the snapshot.
"""

import dataclasses
import inspect
from pathlib import Path
from pkgutil import resolve_name

import pytest

import rmb_peer.sdk
import rmb_peer.testing.plugin
from docs.site.signatures import API_PAGE, listed_names
from tests.support.signatures import attributes, is_ours, members, parameters, text_of

PAGE = Path(__file__).parents[1] / API_PAGE
SNAPSHOT = Path(__file__).with_name("python_api.txt")


def listed():
    """Return the names in the page's table, as `module:name`."""
    return sorted(f"{module}:{name}" for module, name in listed_names(PAGE.read_text(encoding="utf-8")))


def shown(value):
    if inspect.isroutine(value):
        return f"{value.__module__}.{value.__name__}"
    return f"Path({str(value)!r})" if isinstance(value, Path) else repr(value)


def call_of(thing, *place):
    found = parameters(thing, *place)
    if found is None:
        return ""
    kind = " async" if inspect.iscoroutinefunction(thing) else ""
    return text_of(found, shown).replace(",", ", ").replace(",  ", ", ") + kind


def describe(place):
    thing = resolve_name(place)
    if not (inspect.isclass(thing) and is_ours(thing)):
        yield place + call_of(thing)
        return
    bases = [base.__name__ for base in thing.__mro__[1:] if issubclass(base, Exception)]
    yield place + call_of(thing) + "".join(f" < {base}" for base in bases)
    protocols = {"__enter__", "__aenter__", "__iter__", "__aiter__", "__call__"}
    special = {name for base in thing.__mro__ if is_ours(base) for name in protocols & set(vars(base))}
    for name in sorted({*members(thing), *attributes(thing), *special}):
        yield f"    {name}{call_of(getattr(thing, name, None), thing, name)}"
    if dataclasses.is_dataclass(thing):
        for field in dataclasses.fields(thing):
            if field.default_factory is not dataclasses.MISSING and not field.name.startswith("_"):
                yield f"    {field.name} = {shown(field.default_factory())}"


def snapshot():
    return [line for place in listed() for line in describe(place)]


@pytest.mark.smoke
def test_the_listed_api_is_unchanged():
    assert snapshot() == SNAPSHOT.read_text(encoding="utf-8").splitlines()


def test_the_page_lists_the_sdk_and_the_fixtures():
    fixtures = [name for name in vars(rmb_peer.testing.plugin) if name.startswith("rmb_")]
    for module, names in {"rmb_peer.sdk": rmb_peer.sdk.__all__, "rmb_peer.testing.plugin": fixtures}.items():
        assert [place.partition(":")[2] for place in listed() if place.startswith(f"{module}:")] == sorted(names)


if __name__ == "__main__":
    SNAPSHOT.write_text("".join(f"{line}\n" for line in snapshot()), encoding="utf-8")
