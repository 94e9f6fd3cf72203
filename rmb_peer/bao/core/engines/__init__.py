"""Interchangeable implementations ("engines") of BLAKE3's compression function, which hash many blocks per call."""

from rmb_peer.bao.core.engines.base import Bytes, Engine
from rmb_peer.bao.core.engines.loader import (
    ENGINE_NAMES,
    EngineUnavailable,
    best_engine,
    chosen_engine_name,
    engine_named,
)

__all__ = [
    "ENGINE_NAMES",
    "Bytes",
    "Engine",
    "EngineUnavailable",
    "best_engine",
    "chosen_engine_name",
    "engine_named",
]
