"""All-or-nothing creation of a set of files and their directory."""

import stat
from collections.abc import Collection, Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from rmb_peer.runtime.files.git_ignore import GIT_IGNORE, KEYS, make_ignored_directory
from rmb_peer.runtime.files.output_files import replacing


def write_files(contents: Mapping[Path, bytes], private: Collection[Path] = ()) -> None:
    """Write several files. No existing file is replaced until all new contents are written.

    The paths in `private` get mode 0600. Any other file that already exists keeps its permissions.

    Raises:
        OSError: a file cannot be written.
    """
    with ExitStack() as stack:
        for path, content in contents.items():
            part = stack.enter_context(replacing(path, 0o600 if path in private else 0o666))
            part.write_bytes(content)
            if path not in private and path.exists():
                part.chmod(stat.S_IMODE(path.stat().st_mode))


@contextmanager
def new_directory(directory: Path, mode: int = 0o777, rules: str = KEYS) -> Iterator[None]:
    """Create a directory and its missing parents on entering a `with` statement. `rules` are for its `.gitignore`.

    If the body of the statement raises, remove the directories that were created here and are still empty.
    """
    missing = [path for path in (directory, *directory.parents) if not path.exists()]
    try:
        make_ignored_directory(directory, rules, mode)
        yield
    except BaseException:
        for path in missing:
            with suppress(OSError):
                if list(path.iterdir()) == [path / GIT_IGNORE]:
                    (path / GIT_IGNORE).unlink()
                path.rmdir()
        raise
