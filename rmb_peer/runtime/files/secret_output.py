"""The flag `--output` of the commands that print a secret."""

import argparse
import os
import stat
import sys
from contextlib import suppress
from pathlib import Path

from rmb_peer.runtime.configuration.settings import path_type
from rmb_peer.runtime.display.printable import printable
from rmb_peer.runtime.files.output_files import check_file_name, create_file
from rmb_peer.runtime.files.ownership import is_shared, is_trusted


def add_output_flag(parser: argparse.ArgumentParser, secret: str) -> None:
    """Add `--output`. The parser checks the file, so a mistake ends the command before it has created its `secret`."""
    text = f"write {secret} to a new file of mode 600 instead of printing it"
    parser.add_argument("--output", type=new_file, metavar="FILE", help=text)


def print_secret(prog: str, text: str, output: Path | None, *, is_secret: bool = True) -> None:
    """Write `text` to the new file `output`, or else print it. Without `is_secret`, a readable file gets no warning.

    After `sudo` in a directory of the user who ran it, the file belongs to that user, as after a redirection.

    Raises:
        SystemExit: the file cannot be written.
    """
    if output is None:
        if is_secret:
            warn_if_readable(prog)
        sys.stdout.write(f"{text}\n")
        sys.stdout.flush()
        return
    try:
        directory = output.parent.stat()
        create_file(output, f"{text}\n".encode(), owner=directory if is_trusted(directory.st_uid) else None)
    except OSError as error:
        sys.stderr.write(printable(f"{prog}: cannot write {output}: {error.strerror}") + "\n")
        raise SystemExit(1) from None


def warn_if_readable(prog: str, flag: str = "--output") -> None:
    """Warn if standard output is a file that other users can read. Its mode stays, since one of them may need it."""
    if (file := redirected_file()) and is_shared(file, stat.S_IROTH) and not _is_in_private_directory():
        advice = f"Restrict it with chmod 600, or use {flag} FILE"
        sys.stderr.write(f"{prog}: warning: other users can read the file that gets this secret. {advice}\n")


def _is_in_private_directory() -> bool:
    """Return whether standard output is in a directory that other users cannot enter. Only Linux tells its path."""
    with suppress(OSError):
        path = Path(f"/proc/self/fd/{sys.stdout.fileno()}").readlink()
        return not is_shared(path.parent.stat(), stat.S_IXOTH)
    return False


def redirected_file() -> os.stat_result | None:
    """Return the status of standard output, if that is a regular file."""
    with suppress(OSError, ValueError, AttributeError):  # it is closed, or has no descriptor
        if stat.S_ISREG((status := os.fstat(sys.stdout.fileno())).st_mode):
            return status
    return None


def new_file(text: str) -> Path:
    """Parse the value of `--output`, and raise `argparse.ArgumentTypeError` unless that file can be created."""
    path = path_type(text)
    try:
        check_file_name(path)
    except OSError:
        raise argparse.ArgumentTypeError("expected a file name; leave the flag out to print the secret") from None
    if os.path.lexists(path):
        raise argparse.ArgumentTypeError(printable(f"{path} exists: choose another name, or delete it"))
    if not os.access(f"{path.parent}/", os.W_OK | os.X_OK):
        raise argparse.ArgumentTypeError(printable(f"{path.parent} is not a directory that you can write to"))
    return path
