"""Assembles the Lua scripts in a package's folder `lua`.

A script names what it needs in lines such as `--@include lib/entry.lua`. The path starts at its own folder `lua`, or
else at the top level, as in `rmb_peer/store/lua/lib/file_state.lua`. Each file is included once. The files in `lib`
only define things.

A name such as `keys.LATER` is replaced by its value, since Redis would copy an argument in every call.
"""

import json
import re
from functools import cache
from types import ModuleType

_INCLUDE = re.compile(r"^--@include (\S+)$", re.MULTILINE)
_CONSTANT = re.compile(r"\b(?!redis\.)([a-z]+)\.([A-Z][A-Z0-9_]+)\b")


class LuaFolder:
    """The scripts of one package."""

    def __init__(self, package: str, **modules: ModuleType) -> None:
        """`package` is a path such as `relay/mailboxes`. The scripts may use the constants of `modules`."""
        self._folder = f"{package}/lua/"
        self._modules = {name: vars(module) for name, module in modules.items()}

    def __call__(self, name: str, body: str = "", **values: int | str) -> str:
        """Return a script's source. `body` replaces its line `--@body`, and it has the constants `values`."""
        return self.assemble(_read(self._folder + name).replace("--@body", body), **values)

    def assemble(self, source: str, **values: int | str) -> str:
        """Return `source` with its includes and constants."""
        constants = {**self._modules, "values": values}
        whole = _with_includes(source, self._folder, set())
        return _CONSTANT.sub(lambda found: json.dumps(constants[found[1]][found[2]], ensure_ascii=False), whole)


def _with_includes(source: str, folder: str, included: set[str]) -> str:
    def include(line: re.Match[str]) -> str:
        path = line[1] if "/lua/" in line[1] else folder + line[1]
        if path in included:
            return ""
        included.add(path)
        return _with_includes(_read(path), "".join(path.partition("/lua/")[:2]), included)

    return _INCLUDE.sub(include, source)


@cache
def _read(path: str) -> str:
    from importlib.resources import files  # slow to import, and `status` runs no script

    package, _, rest = path.partition("/")
    return files(package).joinpath(rest).read_text("utf-8")
