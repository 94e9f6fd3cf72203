"""Memory layout of the WebAssembly kernel, shared by its host and by the script that generates it.

The kernel (`rmb_peer/bao/kernel`) exports three functions without parameters. Their arguments are in a command block at
address 0, which makes calls cheap. The host writes inputs at `INPUT`, calls a function, and reads at `OUTPUT`.

- `many`: hash `count` inputs of `blocks` blocks each, and write their chaining values (CVs) at `OUTPUT` plus an offset.
  It handles chunks, parent nodes and a short last chunk.
- `reduce`: given `count` CVs at `OUTPUT` (a power of two), append the CVs of their parents, level by level, until a
  level has one CV.
- `levels`: `many` followed by `reduce`, for chunks that fit into the input area.
"""

from rmb_peer.bao.core.engines.constants import CHUNK_BYTES, CV_BYTES, PAIR_BYTES

LANES = 4
"""Number of inputs hashed in parallel: the 32-bit lanes of a WebAssembly vector."""

COMMAND_FORMAT = "<IIQQIIIII"
"""Struct format of the arguments that Python writes into WebAssembly memory before calling the BLAKE3 code.

The fields are: number of inputs, 64-byte blocks per input, first chunk counter, counter step, BLAKE3 flags, flags of
the first block, flags of the last block, length of the last block, output offset.
"""

INPUT = 1024
"""Address in WebAssembly memory at which Python writes the bytes to hash, after the call's arguments."""

INPUT_BYTES_MAX = 512 * CHUNK_BYTES
"""Maximum input size of one WebAssembly kernel call.

Chosen by measurement: a smaller size needs more calls, and twice the size overflows the CPU cache.
"""

LEVELS_CHUNKS_MAX = 4096
"""Maximum number of chunk hashes that one call of the WebAssembly function `reduce` combines into a hash tree.

Measurements show that larger batches lower Python's overhead per chunk.
"""

SLACK_BYTES = LANES * CHUNK_BYTES
"""Bytes of padding after the input and output areas in WebAssembly memory.

The BLAKE3 code always hashes `LANES` inputs at once, so with fewer inputs it reads and writes past the end.
"""

OUTPUT = INPUT + INPUT_BYTES_MAX + SLACK_BYTES
OUTPUT_BYTES = max(CV_BYTES * (INPUT_BYTES_MAX // PAIR_BYTES), 2 * CV_BYTES * LEVELS_CHUNKS_MAX) + SLACK_BYTES
"""Size of the area of WebAssembly memory to which the BLAKE3 code writes its hashes.

It must hold the larger of two outputs. One is a hash for each 64-byte parent node in a full input area. The other is
all levels of the largest tree that one call builds.
"""

PAGE_BYTES = 65536
MEMORY_PAGES = -(-(OUTPUT + OUTPUT_BYTES) // PAGE_BYTES)
