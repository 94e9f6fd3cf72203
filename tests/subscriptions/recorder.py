"""Runs a class or function with recorders for arguments, to see to what it subscribes.

A subscription is a statement, so mypy does not miss a deleted one. The tests in this directory check only that the
connection is made. What a listener then does is tested with its feature.

Each file has up to three tables, whose keys are classes, methods or functions:

- `SOURCES`: what each calls or assigns, as paths from its parameters or from a replaced name. `.append` is left out.
- `REPLACED`: the names in its module that become recorders too: sources that it builds, and code that needs real
  values. `COLLABORATORS` stands for all functions and classes of this project that it names.
- `GIVEN`: values for some paths, which lead it to the branch that subscribes.
"""

import asyncio
import importlib
import inspect
import sys
from collections import Counter
from contextlib import aclosing
from unittest.mock import MagicMock

import pytest

COLLABORATORS = "*"

_OURS = ("relay.", "rmb_peer.")
_TURNS_MAX = 50
"""Turns of the event loop within which a coroutine must have subscribed. Each wait for a recorder takes one."""


class Recorder(MagicMock):
    """Stands in for any argument, also a number or an awaitable. It records the assignment of a function as a call."""

    def __init__(self, *arguments, **options):
        super().__init__(*arguments, **options)
        self.__lt__ = self.__gt__ = lambda *_: False

    def __setattr__(self, name, value):
        is_of_mock = name.startswith(("__", "_mock_")) or hasattr(MagicMock, name)
        if callable(value) and not is_of_mock:
            getattr(self, f"{name}=")(value)
        super().__setattr__(name, value)

    def __await__(self):
        yield
        return self


async def calls_of(function, root=None):
    """Call a class or method with recorders, and count the calls that it makes on them."""
    root = root or Recorder()
    declared = inspect.signature(function).parameters.values()
    parameters = [one for one in declared if one.kind not in (one.VAR_POSITIONAL, one.VAR_KEYWORD)]
    arguments = {one.name: getattr(root, one.name) for one in parameters if one.default in (one.empty, None)}
    task = asyncio.create_task(_use(inspect.unwrap(function)(**arguments)))
    for _ in range(_TURNS_MAX):
        await asyncio.sleep(0)
    task.cancel()
    if isinstance(ending := (await asyncio.gather(task, return_exceptions=True))[0], Exception):
        print(f"it ended with {ending!r}")  # no fault, if it has subscribed by then
    for call in root.mock_calls:
        for coroutine in filter(inspect.iscoroutine, call.args):
            coroutine.close()
    return Counter(name.removesuffix(".append").removesuffix("=") for name, _, _ in root.mock_calls)


async def missing_subscriptions(listener, sources, replaced, given):
    """Return the paths of a listener's row in `sources` that it does not call."""
    root = Recorder()
    root.configure_mock(**given.get(listener, {}))
    with pytest.MonkeyPatch.context() as patch:
        for wanted in replaced.get(listener, ()):
            module = sys.modules[listener.__module__]
            for owner, name in _collaborators(listener) if wanted == COLLABORATORS else [(module, wanted)]:
                patch.setattr(owner, name, getattr(root, name))
        return Counter(sources[listener]) - await calls_of(listener, root)


def each_listener(sources):
    return pytest.mark.parametrize("listener", sources, ids=lambda listener: listener.__qualname__)


async def _use(result):
    if inspect.iscoroutine(result):
        await result
    elif inspect.isasyncgen(result):
        async with aclosing(result):
            await anext(result)
    elif inspect.isgenerator(result):
        next(result)


def _collaborators(listener):
    """Return the module and name of each function or class that a listener names, also by an import in its body."""
    function = listener.__init__ if inspect.isclass(listener) else inspect.unwrap(listener)
    names = function.__code__.co_names
    modules = [importlib.import_module(name) for name in (listener.__module__, *names) if name.startswith(_OURS)]
    return [(module, name) for module in modules for name in names if _is_collaborator(getattr(module, name, None))]


def _is_collaborator(value):
    if inspect.isclass(value) and issubclass(value, BaseException):
        return False
    return (inspect.isclass(value) or inspect.isfunction(value)) and value.__module__.startswith(_OURS)
