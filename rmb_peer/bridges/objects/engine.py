"""Selection of the BLAKE3 hashing engine for bridges."""

import threading
from functools import cache

from rmb_peer.bao.core.engines import Engine, EngineUnavailable, best_engine, engine_named

_LOCK = threading.Lock()


def small_engine() -> Engine:
    """Return the wasmtime hashing engine, or the best available one if wasmtime does not work.

    The LLVM engine is twice as fast, but it needs 70 MB of memory, and S3 is the bottleneck anyway.
    """
    with _LOCK:
        return _load_engine()


@cache
def _load_engine() -> Engine:
    try:
        return engine_named("wasmtime")
    except EngineUnavailable:
        return best_engine()
