"""BLAKE3's hashing routines in WebAssembly: the binary `blake3.wasm`, its source `blake3.wat`, and `generate.py`."""

from importlib.resources import files


def wasm() -> bytes:
    """Return the bytes of the WebAssembly module `blake3.wasm`."""
    return files(__name__).joinpath("blake3.wasm").read_bytes()
