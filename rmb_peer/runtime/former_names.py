"""Backward-compatible aliases for modules, functions and classes that were moved or renamed.

Each line of `former_names.txt` has an old and a current name, as `module` or `module:attribute`. An attribute that is
not listed is looked up in the module that replaced its old module.

`rmb_peer/__init__.py` installs the import hook for modules that no longer exist. A module that still exists but has
lost some names calls `keep_former_names`.
"""

import sys
import warnings
from functools import cache, partial
from importlib import import_module
from importlib.machinery import ModuleSpec
from types import CodeType, ModuleType
from typing import Any


def find_former(name: str) -> ModuleSpec | None:
    """Return an import spec that aliases the old module name `name` to its replacement, or None if there is none."""
    places = _places()
    if name not in places:
        return None
    from importlib.util import find_spec

    today = find_spec(places[name])
    if today is None:
        return None
    is_package = any(former.startswith(f"{name}.") for former in places)
    loader: Any = _Loader(today)
    return ModuleSpec(name, loader, origin=today.origin, is_package=is_package)


def keep_former_names(module: str) -> None:
    """Keep the old names of moved or renamed functions and classes importable from the module named `module`.

    This installs a module-level `__getattr__` that resolves them to the current objects.
    """
    vars(sys.modules[module])["__getattr__"] = partial(_find, module)


@cache
def _places() -> dict[str, str]:
    """Return the mapping from old to current names of moved modules, functions and classes, from `former_names.txt`."""
    from pkgutil import get_data  # imported lazily: most importers of this module never need it

    text = get_data(__package__, "former_names.txt")
    assert text is not None
    return dict(line.split() for line in text.decode().splitlines())


def _find(module: str, name: str) -> Any:
    """Resolve the old attribute `module.name` to the current object, or raise AttributeError."""
    places = {} if name == "__path__" else _places()  # every `from module import …` asks for it
    if (place := places.get(f"{module}:{name}")) is not None:
        from pkgutil import resolve_name

        _warn(f"{module}.{name}", place.replace(":", "."))
        return resolve_name(place)
    if module in places and name == "__all__":
        return _names(module)
    if module in places and not name.startswith("__"):
        return getattr(import_module(places[module]), name)
    raise AttributeError(f"module {module!r} has no attribute {name!r}")


def _names(module: str) -> list[str]:
    """Return the attribute names that can still be imported from `module`, the old name of a module that has moved."""
    places = _places()
    here = f"{module}:"
    listed = {former.removeprefix(here) for former in places if former.startswith(here)}
    return sorted(listed | {name for name in dir(import_module(places[module])) if not name.startswith("_")})


def _warn(former: str, today: str) -> None:
    """Emit a DeprecationWarning with the current name, attributed to the line that uses the old one."""
    warnings.warn(f"{former} is {today} now", DeprecationWarning, stacklevel=3)


class _Loader:
    """An import loader that creates an alias module for a moved module."""

    def __init__(self, today: ModuleSpec) -> None:
        self._today = today

    def create_module(self, spec: ModuleSpec) -> None:
        """Return None, so that Python creates a default module object."""

    def exec_module(self, module: ModuleType) -> None:
        """Make `module` an alias of a moved module, and emit a DeprecationWarning.

        `module` has the old name. It forwards attribute lookups to the new location.
        """
        name = module.__name__
        keep_former_names(name)
        vars(module)["__dir__"] = partial(_names, name)
        _warn(name, self._today.name)

    def get_code(self, name: str) -> CodeType | None:
        """Return a moved module's code, given its old name `name`. This keeps `python -m <old name>` working."""
        loader: Any = self._today.loader
        code: CodeType | None = loader.get_code(self._today.name)
        return code
