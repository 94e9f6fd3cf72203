"""Clean exits for command-line programs after Ctrl-C, a closed output pipe or a full disk."""

import atexit
import errno
import gc
import os
import sys
from collections.abc import Callable
from pathlib import Path

from rmb_peer.runtime.display.printable import printable
from rmb_peer.runtime.files.directory_owner import OwnerCannot
from rmb_peer.runtime.processes.whole_writes import complete_short_writes

FAILED = 1
INTERRUPTED = 130
NO_READER = 141
"""The exit codes after Ctrl-C and after a broken output pipe: as in shells, 128 plus the number of SIGINT or SIGPIPE.
"""

GARBAGE_OBJECTS = 20_000
"""Number of object allocations, less deallocations, after which Python's garbage collector runs.

The value is an estimate: processing one batch of envelopes allocates a few thousand objects.
"""

_DISK_FULL = (errno.ENOSPC, errno.EDQUOT, errno.EFBIG)
_STDOUT = 1
_OUTPUT_ATTRIBUTES = ("buffer", "fileno", "flush", "isatty", "write")


def start_quickly() -> None:
    """Collect garbage less often. By default, a program's imports trigger hundreds of collections that free little."""
    gc.set_threshold(GARBAGE_OBJECTS, 20, 50)


def exit_quickly() -> None:
    """Spare the garbage collections at the end of the process, each of which scans every loaded module."""
    atexit.register(gc.freeze)


def run_command(run: Callable[[], int]) -> int:
    """Call `run`, the main function of a command-line tool, and return its exit code.

    Ctrl-C and a broken pipe end it without a message; a full disk and a closed output are reported as errors.
    """
    if sys.stderr is None:  # closed by the parent process: logging would fail, and `print` would use standard output
        sys.stderr = Path(os.devnull).open("w")  # noqa: SIM115
    complete_short_writes()
    try:
        code = run()
        if sys.stdout is not None:  # closed by the parent process
            sys.stdout.flush()  # raise BrokenPipeError here, where it is handled
        return code
    except KeyboardInterrupt:
        return INTERRUPTED
    except BrokenPipeError:
        _drop_output()
        return NO_READER
    except OwnerCannot as error:
        sys.stderr.write(f"{Path(sys.argv[0]).name}: {printable(str(error))}\n")
        return FAILED
    except AttributeError as error:
        # A closed output stays `None`, so that a command which does not need it still works.
        if sys.stdout is not None or error.obj is not None or error.name not in _OUTPUT_ATTRIBUTES:
            raise
        sys.stderr.write(f"{Path(sys.argv[0]).name}: standard output is closed: to discard it, use >/dev/null\n")
        return FAILED
    except OSError as error:
        if error.errno not in _DISK_FULL:
            raise
        _drop_output()
        place = "the output" if error.filename is None else error.filename
        sys.stderr.write(f"{Path(sys.argv[0]).name}: cannot write {place}: {error.strerror}\n")
        return FAILED


def _drop_output() -> None:
    os.dup2(os.open(os.devnull, os.O_WRONLY), _STDOUT)  # the interpreter flushes standard output once more
