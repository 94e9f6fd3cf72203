"""Selection of the BLAKE3 hashing engine for bridges."""

import threading
from functools import cache

from rmb_peer.bao.core.engines import Engine, EngineUnavailable, best_engine, engine_named

_LOCK = threading.Lock()


def small_engine() -> Engine:
    """Return the wasmtime hashing engine, or the best available one if wasmtime does not work.

    The LLVM engine is twice as fast but needs 70 MB, and S3 is slower than both.
    """
    with _LOCK:
        return _load_engine()


@cache
def _load_engine() -> Engine:
    try:
        return engine_named("wasmtime")
    except EngineUnavailable:
        return best_engine()
