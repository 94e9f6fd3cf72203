"""Imports `compression` once for all threads, and keeps the error if numba cannot start.

A second attempt would meet a half-imported numba, whose errors hide the cause.
"""

try:
    from rmb_peer.bao.core.compression import SCRATCH_BYTES, hash_inputs
except Exception as error:  # noqa: BLE001 - such as an OSError, if the process may not create executable memory
    FAILURE = f"{type(error).__name__}: {error}"
else:
    FAILURE = ""

__all__ = ["FAILURE", "SCRATCH_BYTES", "hash_inputs"]
