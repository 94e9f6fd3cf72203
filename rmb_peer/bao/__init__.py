"""Bao: verified streaming with BLAKE3. `core` has the algorithms, `files` the I/O, `kernel` the WebAssembly module."""

from rmb_peer.bao.core.engines.loader import provide_wasm
from rmb_peer.bao.kernel import wasm

provide_wasm(wasm)  # the core reads no files
