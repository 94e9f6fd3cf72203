"""Selects the files of rmb-peer-client: the SDK, its test aids, and every module of `rmb_peer` that they import."""

import ast
import shutil
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]

FULL_ONLY = ("rmb_peer.sdk.direct", "rmb_peer.testing.network", "rmb_peer.testing.services")
DATA = ("py.typed", "queues/lua/**/*.lua", "store/lua/**/*.lua")


def imported_names(node: ast.AST) -> Iterator[str]:
    """Yield the dotted names that the code imports, also inside functions, but not for type checkers alone."""
    match node:
        case ast.Import(names=names):
            yield from (alias.name for alias in names)
        case ast.ImportFrom(module=module, names=names):
            yield from (f"{module}.{alias.name}" for alias in names)
        case ast.If(test=ast.Name(id="TYPE_CHECKING"), orelse=children):
            yield from (name for child in children for name in imported_names(child))
        case ast.stmt() | ast.Module() | ast.ExceptHandler() | ast.match_case():
            yield from (name for child in ast.iter_child_nodes(node) for name in imported_names(child))


def modules() -> dict[Path, list[str]]:
    """Return the file of each module, with the names that it imports."""
    waiting = {f"rmb_peer.sdk.{path.stem}" for path in ROOT.glob("rmb_peer/sdk/*.py")}
    waiting |= {"rmb_peer.testing.plugin", "rmb_peer.testing.fakes"}
    found: dict[Path, list[str]] = {}
    while waiting:
        name = waiting.pop()
        if name.partition(".")[0] != "rmb_peer" or name in FULL_ONLY:
            continue
        waiting.add(name.rpartition(".")[0])
        stem = ROOT / name.replace(".", "/")
        for path in (stem / "__init__.py", stem.with_suffix(".py")):
            # `exists` would take the class `Client` for client.py where file names ignore case.
            if path not in found and path in path.parent.glob("*.py"):
                found[path] = list(imported_names(ast.parse(path.read_bytes())))
                waiting.update(found[path])
    return found


def copy_files(directory: Path) -> None:
    """Copy the modules and their data to `directory`/rmb_peer."""
    data = [path for pattern in DATA for path in ROOT.glob(f"rmb_peer/{pattern}")]
    for path in [*modules(), *data]:
        target = directory / path.relative_to(ROOT)
        target.parent.mkdir(parents=True, exist_ok=True)
        shutil.copyfile(path, target)
