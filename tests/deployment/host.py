"""Commands on the host, and the cache of what they have built."""

import fcntl
import hashlib
import os
import shutil
import subprocess
from collections.abc import Callable
from pathlib import Path

REPOSITORY = Path(__file__).resolve().parents[2]


class Failure(Exception):
    """A step has failed. The text says how."""


def host(*arguments: object, cwd: Path | None = None, timeout: float = 1800) -> str:
    """Run a program on the host, and return its standard output."""
    words = [str(argument) for argument in arguments]
    done = subprocess.run(
        words, cwd=cwd, stdin=subprocess.DEVNULL, capture_output=True, text=True, errors="replace", timeout=timeout
    )
    if done.returncode:
        raise Failure(f"`{' '.join(words)}` exited with {done.returncode}:\n{(done.stdout + done.stderr)[-4000:]}")
    return done.stdout


def chroot(root: Path, script: str, opt: Path | None = None) -> str:
    """Run a script inside a root directory at native speed, without a network. `opt` is mounted at /opt."""
    mount = 'mount --bind /dev "$1/dev" && mount -t proc proc "$1/proc"' + (
        ' && mount --bind "$3" "$1/opt"' if opt else ""
    )
    enter = 'exec chroot "$1" env -i PATH=/usr/local/bin:/usr/sbin:/usr/bin HOME=/root bash -euo pipefail -c "$2"'
    return host("unshare", "--mount", "--net", "sh", "-c", f"{mount} && {enter}", "sh", root, script, opt or "")


def link_tree(source: Path, target: Path) -> None:
    """Copy a directory with hard links. Replace a file of the copy instead of writing to it."""
    target.parent.mkdir(parents=True, exist_ok=True)
    host("cp", "-alT", source, target)


def cache_directory() -> Path:
    return Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "rmb-peer-deployment"


def cached(name: str, key: object, build: Callable[[Path], object]) -> Path:
    """Return a directory that `build` has filled. It is built again only if `repr(key)` changes."""
    folder = cache_directory() / f"{name}-{hashlib.sha256(repr(key).encode()).hexdigest()[:12]}"
    folder.parent.mkdir(parents=True, exist_ok=True)
    complete = folder.with_name(f"{folder.name}.complete")
    with folder.with_name(f"{folder.name}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (complete.exists() and folder.exists()):
            complete.unlink(missing_ok=True)
            if folder.exists():
                host("rm", "-rf", "--one-file-system", folder)
            folder.mkdir()
            build(folder)
            complete.touch()
    return folder


def missing_programs(*names: str) -> list[str]:
    return [name for name in names if shutil.which(name) is None]
