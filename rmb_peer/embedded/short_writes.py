"""Keeps Valkey from damaging its append-only file on a full disk.

After a short write, Valkey 9.1 and Redis 7.0 truncate the file, but keep their offset in it if they have compacted it
before. The next write then leaves a gap, and the next truncation cuts off as many bytes of stored commands.
If `ftruncate` fails, they keep the short write and append the rest later. Only a replica needs that call, and not
with `repl-diskless-load`.
"""

import ctypes
import errno
import os
import struct
import sys
from concurrent.futures import ThreadPoolExecutor

_FTRUNCATE = {"x86_64": (0xC000003E, 77), "aarch64": (0xC00000B7, 46)}
"""The kernel's id of each architecture, and the number of the system call there."""

_LOAD, _JUMP_IF_EQUAL, _RETURN = 0x20, 0x15, 0x06
_CALL_OFFSET, _ARCHITECTURE_OFFSET = 0, 4
_FAIL, _ALLOW = 0x00050000, 0x7FFF0000
_PR_SET_SECCOMP, _PR_SET_NO_NEW_PRIVS, _MODE_FILTER = 22, 38, 2

NO_FILTER = "no seccomp filter protects the embedded Redis, so a disk that fills twice can damage its data"
NO_FILTER_ADVICE = "keep space free on that disk, or use Linux on x86-64 or Arm64 and allow prctl(PR_SET_SECCOMP)"


def deny_truncation() -> None:
    """Make `ftruncate` fail in this thread and the programs that it starts, if the system has seccomp filters."""
    if sys.platform == "linux" and os.uname().machine in _FTRUNCATE:
        architecture, call = _FTRUNCATE[os.uname().machine]
        steps = (
            (_LOAD, 0, 0, _ARCHITECTURE_OFFSET),
            (_JUMP_IF_EQUAL, 0, 3, architecture),
            (_LOAD, 0, 0, _CALL_OFFSET),
            (_JUMP_IF_EQUAL, 0, 1, call),
            (_RETURN, 0, 0, _FAIL | errno.EPERM),
            (_RETURN, 0, 0, _ALLOW),
        )
        code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *step) for step in steps))
        prctl = ctypes.CDLL(None).prctl
        prctl(_PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0)
        prctl(_PR_SET_SECCOMP, _MODE_FILTER, struct.pack("HP", len(steps), ctypes.addressof(code)), 0, 0)


def can_deny_truncation() -> bool:
    """Return whether `deny_truncation` works here. It is tried in a thread, with which the filter ends."""
    with ThreadPoolExecutor(1, initializer=deny_truncation) as thread:
        return isinstance(thread.submit(os.ftruncate, -1, 0).exception(), PermissionError)
