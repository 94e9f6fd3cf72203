"""A monkey patch that speeds up copying bytes into iroh, the QUIC library.

iroh's own Python loop copies 3 MB/s on a full core; the patch uses `memmove`. The replaced method is private, so the
patch is self-tested first and reverted if the test fails.
"""

import ctypes
import os
from typing import Any

TRIED_SIZES = (0, 1, 15, 16, 17, 4096, 100_003)
"""Sizes in bytes of the test data for this module's self-check.

The module patches iroh, the QUIC library, to copy data into its buffers faster. The sizes lie around a buffer's initial
capacity, and far above it.
"""


def install(ffi: Any) -> bool:
    """Replace the slow method that copies bytes into iroh, the QUIC library, with a faster version. Return whether the
    replacement is in place.

    `ffi` is the `iroh_ffi` module.
    """
    builder = getattr(ffi, "_UniffiRustBufferBuilder", None)
    slow = getattr(builder, "write", None)
    if builder is None or slow is None:
        return False
    if slow is _write:
        return True
    builder.write = _write
    try:
        passed = _self_test(builder)
    except (AttributeError, TypeError, ValueError, ctypes.ArgumentError):
        passed = False
    if not passed:
        builder.write = slow
    return passed


def _write(self: Any, value: bytes) -> None:
    with self._reserve(len(value)):
        start = ctypes.cast(self.rbuf.data, ctypes.c_void_p).value
        ctypes.memmove((start or 0) + self.rbuf.len, bytes(value), len(value))


def _self_test(builder: Any) -> bool:
    """Check our faster replacement for the `write` method of `builder`, the buffer class of the iroh library.

    Return whether random bytes of several sizes, each written after its length, are read back unchanged.
    """
    for size in TRIED_SIZES:
        data = os.urandom(size)
        made = builder()
        made.write_i32(size)
        made.write(data)
        buffer = made.finalize()
        try:
            if ctypes.string_at(buffer.data, buffer.len) != size.to_bytes(4, "big") + data:
                return False
        finally:
            buffer.free()
    return True
