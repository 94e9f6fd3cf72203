"""What computes hashes in a bridge."""

import threading
from functools import cache

from rmb_peer.bao.core.engines import Engine, EngineUnavailable, best_engine, engine_named

_MAKING = threading.Lock()


def small_engine() -> Engine:
    """That of wasmtime, where it works: LLVM is twice as fast, and takes 70 MB for itself. S3 is slower than both."""
    with _MAKING:
        return _made()


@cache
def _made() -> Engine:
    try:
        return engine_named("wasmtime")
    except EngineUnavailable:
        return best_engine()
