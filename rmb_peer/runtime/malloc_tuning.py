"""How the C library hands out memory to a program that moves large pieces."""

import ctypes

_ARENA_MAX, _MMAP_THRESHOLD, _TRIM_THRESHOLD = -8, -3, -1  # of mallopt(3)
ARENAS = 1
LARGE_BYTES = 8 * 1024 * 1024
KEPT_BYTES = 24 * 1024 * 1024
"""Free memory that is kept for reuse: requesting it from the system again costs more than filling it."""


def give_memory_back() -> None:
    """Let all threads share one heap, and return what is large as soon as it is free.

    By default each thread keeps a heap of its own: a bridge grew to 200 MB that way and needs 130. Other C libraries
    than that of GNU have no such setting, and need none.
    """
    _set(_ARENA_MAX, ARENAS)
    reuse_memory()


def reuse_memory() -> None:
    """Keep some free memory. By default the buffers of each payload above 64 KiB go back to the system."""
    _set(_MMAP_THRESHOLD, LARGE_BYTES)
    _set(_TRIM_THRESHOLD, KEPT_BYTES)


def _set(option: int, value: int) -> None:
    mallopt = getattr(ctypes.CDLL(None), "mallopt", None)
    if mallopt is not None:
        mallopt(option, value)
