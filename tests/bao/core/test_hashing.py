"""BLAKE3, compiled and uncompiled: right by the published vectors and the `blake3` package."""

import os
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import blake3
import pytest

from rmb_peer.bao.core.constants import CHUNK_BYTES
from rmb_peer.bao.core.hashing import parent_cv, subtree_cv, subtree_levels, subtree_rows
from tests.support.bao import EXTRA, ROOT, pattern


@pytest.mark.parametrize("vector", EXTRA["chunk_cvs"], ids=lambda v: f"{v['input_len']}@{v['chunk_index']}")
def test_chunks(vector):
    """CVs of chunks of every length at indices up to 2^54 - 1."""
    assert subtree_cv(pattern(vector["input_len"]), int(vector["chunk_index"]), root=False).hex() == vector["cv"]


@pytest.mark.parametrize("vector", EXTRA["subtree_cvs"], ids=lambda v: f"{v['input_len']}@{v['first_chunk_index']}")
def test_subtrees(vector):
    """CVs of subtrees, short last chunks included."""
    assert subtree_cv(pattern(vector["input_len"]), int(vector["first_chunk_index"]), root=False).hex() == vector["cv"]


def test_parents():
    vector = EXTRA["parent_cvs"][0]
    pair = bytes.fromhex(vector["left"] + vector["right"])
    assert parent_cv(pair, root=False).hex() == vector["cv_non_root"]
    assert parent_cv(pair, root=True).hex() == vector["cv_root"]


@pytest.mark.parametrize("shift", range(4))
def test_any_number_of_lanes_at_any_address(shift):
    for chunks in range(1, 36):
        content = memoryview(bytearray(pattern(2**16)))[shift : shift + chunks * CHUNK_BYTES + 21 * shift + 1]
        assert parent_cv(subtree_rows(content, 0)[-2], root=True) == blake3.blake3(content).digest()


def test_the_counter_outgrows_32_bits_between_two_lanes():
    chunk, first = pattern(CHUNK_BYTES), 2**32 - 5
    singles = [subtree_cv(chunk, first + index, root=False) for index in range(20)]
    assert subtree_rows(chunk * 20, first)[0] == b"".join(singles)


def test_threads_do_not_disturb_each_other():
    inputs = [pattern(64 * CHUNK_BYTES + shift)[shift:] for shift in range(8)] * 5
    with ThreadPoolExecutor(4) as pool:
        found = list(pool.map(lambda content: subtree_levels(content, 64, 4), inputs))
    assert found == [subtree_levels(content, 64, 4) for content in inputs]


ROWS = """
from rmb_peer.bao.core.hashing import subtree_rows
print(b"".join(subtree_rows(sys.stdin.buffer.read(), 2**32 - 5)).hex())
"""


def assert_same_rows_in_a_program(**variables):
    content = pattern(19 * CHUNK_BYTES + 65)
    words = [sys.executable, "-c", f"import sys\n{ROWS}"]
    ended = subprocess.run(words, input=content, capture_output=True, cwd=ROOT, env=os.environ | variables)
    assert ended.stderr == b""
    assert bytes.fromhex(ended.stdout.decode()) == b"".join(subtree_rows(content, 2**32 - 5))


@pytest.mark.release
def test_without_a_writable_cache():
    """Root may write to any directory, so the only place that numba may try is below a device."""
    assert_same_rows_in_a_program(
        NUMBA_CACHE_LOCATOR_CLASSES="UserProvidedCacheLocator", NUMBA_CACHE_DIR=f"{os.devnull}/cache"
    )
