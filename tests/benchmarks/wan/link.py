"""Network namespaces, and the link emulator `link.c` that joins two devices. Needs Linux, root, `ip` and `cc`."""

import ctypes
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import cache
from pathlib import Path

from tests.benchmarks.wan.profiles import Profile

DEVICES = ("wana", "wanb")
PRIORITY = -15
"""The emulator's nice value. If it had to wait for a processor, it would add delay."""

_CLONE_NEWNET = 0x40000000
_CURRENT = Path("/proc/thread-self/ns/net")


@cache
def obstacle() -> str:
    """Return why this machine cannot emulate a link, or an empty string if it can."""
    if sys.platform != "linux" or os.geteuid():
        return "an emulated link needs root on Linux"
    for program in ("ip", "cc"):
        if shutil.which(program) is None:
            return f"an emulated link needs the program `{program}` on the PATH"
    try:
        with new_namespace():
            Path("/dev/net/tun").open("rb").close()
    except OSError as error:
        return f"an emulated link needs network namespaces and /dev/net/tun: {error}"
    return ""


def ip(words: str) -> str:
    """Run `ip` in the calling thread's namespace and return its output."""
    done = subprocess.run(["ip", *words.split()], capture_output=True, text=True, check=False)
    if done.returncode:
        raise OSError(f"`ip {words}` failed: {done.stderr.strip()}")
    return done.stdout


class Namespace:
    """An open network namespace. It has no name, so the kernel removes it when its last process ends."""

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        self.path = f"/proc/{os.getpid()}/fd/{descriptor}"

    def enter(self) -> None:
        """Move the calling thread here. Sockets, threads and processes that it creates afterwards belong here."""
        _call("setns", self._descriptor, _CLONE_NEWNET)


@contextmanager
def new_namespace() -> Iterator[Namespace]:
    """Move the calling thread into a new namespace that has only loopback, and back after the block."""
    with _CURRENT.open("rb") as previous:
        _call("unshare", _CLONE_NEWNET)
        try:
            ip("link set lo up")
            with _CURRENT.open("rb") as created:
                yield Namespace(created.fileno())
        finally:
            Namespace(previous.fileno()).enter()


class Link:
    """A running emulator. It is fast and loses nothing until `shape` is called."""

    def __init__(self, process: subprocess.Popen[str]) -> None:
        self._process = process

    def shape(self, profile: Profile) -> None:
        print(profile.rtt_ms, profile.mbit, profile.loss_percent, file=self._process.stdin, flush=True)


@contextmanager
def emulator() -> Iterator[Link]:
    """Compile and start the emulator. It creates `DEVICES` in the calling thread's namespace."""
    with tempfile.TemporaryDirectory(prefix="rmb-link-") as directory:
        program = Path(directory) / "link"
        subprocess.run(["cc", "-O2", "-o", program, Path(__file__).with_name("link.c")], check=True)
        with subprocess.Popen(
            [program, *DEVICES], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, start_new_session=True
        ) as process:
            try:
                if not process.stdout.readline():
                    raise OSError("the link emulator could not create its devices")
                with suppress(PermissionError):
                    os.setpriority(os.PRIO_PROCESS, process.pid, PRIORITY)
                yield Link(process)
            finally:
                process.kill()


def bring_up(device: str, address: str) -> None:
    """Give one end of the link an address. Its queue is long, so that only the emulator drops packets."""
    ip(f"addr add {address} dev {device}")
    ip(f"link set {device} txqueuelen 10000 up")


def _call(function: str, *arguments: int) -> None:
    if getattr(ctypes.CDLL(None, use_errno=True), function)(*arguments):
        raise OSError(ctypes.get_errno(), f"{function}: {os.strerror(ctypes.get_errno())}")
