"""Selection of the BLAKE3 hashing engine for bridges."""

import threading
from functools import cache

from rmb_peer.bao.core.engines import Engine, EngineUnavailable, best_engine, engine_named

_MAKING = threading.Lock()


def small_engine() -> Engine:
    """Return the wasmtime hashing engine, or the best available one if wasmtime does not work.

    The LLVM engine is twice as fast but needs 70 MB, and S3 is slower than both.
    """
    with _MAKING:
        return _made()


@cache
def _made() -> Engine:
    try:
        return engine_named("wasmtime")
    except EngineUnavailable:
        return best_engine()
