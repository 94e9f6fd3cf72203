"""Selection of the BLAKE3 hashing engine for bridges."""

import threading
from functools import cache

from rmb_peer.bao.core.engines import Engine, EngineUnavailable, best_engine, engine_named

_LOCK = threading.Lock()


def small_engine() -> Engine:
    """Return the BLAKE3 implementation that runs as WebAssembly in wasmtime, or else the best available alternative.

    The implementation compiled with LLVM is twice as fast, but it needs 70 MB of memory, and S3 is the bottleneck
    anyway.
    """
    with _LOCK:
        return _load_engine()


@cache
def _load_engine() -> Engine:
    try:
        return engine_named("wasmtime")
    except EngineUnavailable:
        return best_engine()
