"""Bao: verified streaming with BLAKE3. `core` has the algorithms, and `files` the I/O."""
