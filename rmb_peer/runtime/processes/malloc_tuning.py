"""Tuning of glibc's malloc for programs that handle large buffers."""

import ctypes

# of mallopt(3)
_ARENA_MAX = -8
_MMAP_THRESHOLD = -3
_TRIM_THRESHOLD = -1
ARENAS = 1
LARGE_BYTES = 8 * 1024 * 1024
KEPT_BYTES = 24 * 1024 * 1024
"""Bytes of freed memory that malloc keeps for reuse, because getting it from the OS again is slow."""


def give_memory_back() -> None:
    """Limit malloc to one arena for all threads, and return large blocks to the OS as soon as they are freed.

    With the default of one arena per thread, a bridge that needs 130 MB grew to 200 MB. C libraries other than glibc
    have no such setting and need none.
    """
    _set(_ARENA_MAX, ARENAS)
    reuse_memory()


def reuse_memory() -> None:
    """Make malloc keep freed memory for reuse.

    Without this call, freed payload buffers above 64 KiB go back to the OS.
    """
    _set(_MMAP_THRESHOLD, LARGE_BYTES)
    _set(_TRIM_THRESHOLD, KEPT_BYTES)


def trim() -> None:
    """Return all free pages to the OS, also those between blocks that are in use."""
    if (malloc_trim := getattr(ctypes.CDLL(None), "malloc_trim", None)) is not None:
        malloc_trim(ctypes.c_size_t(0))


def _set(option: int, value: int) -> None:
    mallopt = getattr(ctypes.CDLL(None), "mallopt", None)
    if mallopt is not None:
        mallopt(option, value)
