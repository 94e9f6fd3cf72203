"""Generator of the BLAKE3 kernel's source, `blake3.wat`, and of `blake3.wasm`, which is built from it.

Run from the repository root: ``python -m rmb_peer.bao.kernel.generate [OUTPUT_FOLDER]``. A test generates both files in
a temporary directory and compares them, so the committed files cannot drift.

The source is generated because WebAssembly text has no macros, and the seven rounds repeat the same few lines 224
times. The hash is specified in spec bao A2 to A4; `core/engines/wasm_layout.py` documents the exported functions.
"""

import sys
from collections.abc import Iterator, Sequence
from pathlib import Path

from rmb_peer.bao.core.engines.constants import (
    BLOCK_BYTES,
    COLUMNS,
    CV_BYTES,
    DIAGONALS,
    IV,
    PARENT,
    SCHEDULE,
)
from rmb_peer.bao.core.engines.wasm_layout import INPUT, LANES, MEMORY_PAGES, OUTPUT

FOLDER = Path(__file__).parent

STEPS_APART = 2
"""Number of assignments by which each BLAKE3 mixing step starts after the previous one in the generated code.

The code interleaves four such steps. The value affects only speed: in measurements, 1 to 3 were equally fast; 0 and
more than 4 were slower.
"""

HALF_TURN = "2 3 0 1 6 7 4 5 10 11 8 9 14 15 12 13"
EIGHTH_TURN = "1 2 3 0 5 6 7 4 9 10 11 8 13 14 15 12"
"""SIMD byte shuffles that rotate each 32-bit word by 16 bits (`HALF_TURN`) and by 8 bits (`EIGHTH_TURN`).

One shuffle replaces two shifts and an OR.
"""


def _constant(word: int) -> str:
    return "(v128.const i32x4" + f" {word:#010x}" * LANES + ")"


def _quarter_step(a: int, b: int, c: int, d: int, x: int, y: int) -> Iterator[str]:
    """Yield the eight WebAssembly assignments of BLAKE3's mixing function, the quarter round (spec bao A2).

    It mixes the message words at the indexes `x` and `y` into the state words at the indexes `a` to `d`.
    """
    for word, first, second in ((x, 16, 12), (y, 8, 7)):
        # Add the message word first: it is available long before `b`.
        yield f"(local.set $v{a} (i32x4.add (i32x4.add (local.get $v{a}) (local.get $m{word})) (local.get $v{b})))"
        yield _xor_rotate(d, a, first)
        yield f"(local.set $v{c} (i32x4.add (local.get $v{c}) (local.get $v{d})))"
        yield _xor_rotate(b, c, second)


def _xor_rotate(target: int, other: int, bits: int) -> str:
    value = f"(local.tee $v{target} (v128.xor (local.get $v{target}) (local.get $v{other})))"
    again = f"(local.get $v{target})"
    if bits in (8, 16):
        lanes = HALF_TURN if bits == 16 else EIGHTH_TURN
        return f"(local.set $v{target} (i8x16.shuffle {lanes} {value} {again}))"
    right = f"(i32x4.shr_u {value} (i32.const {bits}))"
    left = f"(i32x4.shl {again} (i32.const {32 - bits}))"
    return f"(local.set $v{target} (v128.or {right} {left}))"


def _rounds() -> Iterator[str]:
    """Yield the instructions for the seven rounds of BLAKE3 compression, which mix the block `$m` into the state `$v`.

    Each half of a round has four independent mixing steps (quarter rounds). Their instructions are interleaved: each
    step starts `STEPS_APART` assignments after the previous one. So the CPU always has an instruction ready to run, and
    the live values fit into sixteen registers.
    """
    for number, order in enumerate(SCHEDULE, 1):
        for half, places in enumerate((COLUMNS, DIAGONALS)):
            yield f";; round {number}, {('columns', 'diagonals')[half]}"
            words = order[8 * half : 8 * half + 8]
            steps = [list(_quarter_step(*places[i], words[2 * i], words[2 * i + 1])) for i in range(4)]
            for now in range(8 + 3 * STEPS_APART):
                for index, step in enumerate(steps):
                    if 0 <= now - index * STEPS_APART < 8:
                        yield step[now - index * STEPS_APART]


def _transposed(rows: Sequence[str]) -> Iterator[str]:
    """Yield WebAssembly instructions that transpose, in place, a 4x4 matrix of 32-bit words.

    `rows` names the four SIMD variables that hold its rows.
    """
    a, b, c, d = rows
    for target, words, first, second in (
        ("$low_ab", (0, 4, 1, 5), a, b),
        ("$low_cd", (0, 4, 1, 5), c, d),
        ("$high_ab", (2, 6, 3, 7), a, b),
        ("$high_cd", (2, 6, 3, 7), c, d),
        (a, (0, 1, 4, 5), "$low_ab", "$low_cd"),
        (b, (2, 3, 6, 7), "$low_ab", "$low_cd"),
        (c, (0, 1, 4, 5), "$high_ab", "$high_cd"),
        (d, (2, 3, 6, 7), "$high_ab", "$high_cd"),
    ):
        lanes = " ".join(str(4 * word + byte) for word in words for byte in range(4))
        yield f"(local.set {target} (i8x16.shuffle {lanes} (local.get {first}) (local.get {second})))"


def _begin_lanes() -> Iterator[str]:
    """Yield instructions that set the address and BLAKE3 chunk number of each of the four inputs hashed in parallel."""
    for lane in range(LANES):
        yield f"(local.set $at{lane} (i32.add (local.get $in) (i32.mul (local.get $stride) (i32.const {lane}))))"
        yield (
            f"(local.set $lane_counter (i64.add (local.get $counter) (i64.mul (i64.const {lane}) (local.get $step))))"
        )
        for half, shift in (("$counter_low", 0), ("$counter_high", 32)):
            word = f"(i32.wrap_i64 (i64.shr_u (local.get $lane_counter) (i64.const {shift})))"
            vector = f"(i32x4.replace_lane {lane} (local.get {half}) {word})" if lane else f"(i32x4.splat {word})"
            yield f"(local.set {half} {vector})"


def _load_message() -> Iterator[str]:
    """Yield instructions that load a 64-byte block of each of the four inputs that are hashed in parallel.

    Each of the 16 SIMD vectors receives the same 32-bit word of all four blocks.
    """
    for quarter in range(4):
        words = [f"$m{4 * quarter + lane}" for lane in range(LANES)]
        for lane, word in enumerate(words):
            yield f"(local.set {word} (v128.load offset={16 * quarter} align=1 (local.get $at{lane})))"
        yield from _transposed(words)


def _begin_state() -> Iterator[str]:
    """Yield instructions that initialise the 16 words of BLAKE3 state for hashing one block (spec bao A2, step 1)."""
    yield from (f"(local.set $v{i} (local.get $h{i}))" for i in range(8))
    yield from (f"(local.set $v{8 + i} {_constant(IV[i])})" for i in range(4))
    yield "(local.set $v12 (local.get $counter_low))"
    yield "(local.set $v13 (local.get $counter_high))"
    yield "(local.set $v14 (i32x4.splat (local.get $block_length)))"
    yield "(local.set $v15 (i32x4.splat (local.get $block_flags)))"


def _store() -> Iterator[str]:
    """Yield instructions that write the 32-byte hash (chaining value) of each of the four parallel inputs to memory."""
    for half in range(2):
        words = [f"$h{4 * half + lane}" for lane in range(LANES)]
        yield from _transposed(words)
        for lane, word in enumerate(words):
            yield f"(v128.store offset={CV_BYTES * lane + 16 * half} align=1 (local.get $out) (local.get {word}))"


def _locals() -> str:
    vectors = [f"${name}{i}" for name, count in (("h", 8), ("v", 16), ("m", 16)) for i in range(count)]
    vectors += ["$counter_low", "$counter_high", "$low_ab", "$low_cd", "$high_ab", "$high_cd"]
    return "\n    ".join(
        " ".join(f"(local {name} v128)" for name in vectors[i : i + 4]) for i in range(0, len(vectors), 4)
    )


def source() -> str:
    """Return the WebAssembly source text of the BLAKE3 hashing code, the contents of `blake3.wat`."""

    def lines(parts: Iterator[str], depth: int) -> str:
        return ("\n" + "  " * depth).join(parts)

    return f""";; BLAKE3, {LANES} inputs at a time, one in each lane. Written by generate.py: change that.
(module
  (memory (export "memory") {MEMORY_PAGES} {MEMORY_PAGES})

  ;; The CVs of $count inputs of $blocks blocks each, which lie one after the other at $in, go to $out.
  (func $hash (param $in i32) (param $count i32) (param $blocks i32) (param $counter i64) (param $step i64)
    (param $flags i32) (param $first_flags i32) (param $last_flags i32) (param $last_length i32) (param $out i32)
    (local $stride i32) (local $left i32) (local $block_flags i32) (local $block_length i32) (local $lane_counter i64)
    (local $at0 i32) (local $at1 i32) (local $at2 i32) (local $at3 i32)
    {_locals()}
    (local.set $stride (i32.mul (local.get $blocks) (i32.const {BLOCK_BYTES})))
    (loop $inputs
      {lines(_begin_lanes(), 3)}
      {lines((f"(local.set $h{i} {_constant(word)})" for i, word in enumerate(IV)), 3)}
      (local.set $left (local.get $blocks))
      (local.set $block_flags (i32.or (local.get $flags) (local.get $first_flags)))
      (loop $next_block
        (local.set $block_length (i32.const {BLOCK_BYTES}))
        (if (i32.eq (local.get $left) (i32.const 1)) (then
          (local.set $block_flags (i32.or (local.get $block_flags) (local.get $last_flags)))
          (local.set $block_length (local.get $last_length))))
        {lines(_load_message(), 4)}
        {lines(_begin_state(), 4)}
        {lines(_rounds(), 4)}
        ;; the chaining value
        {lines((f"(local.set $h{i} (v128.xor (local.get $v{i}) (local.get $v{i + 8})))" for i in range(8)), 4)}
        {lines((f"(local.set $at{i} (i32.add (local.get $at{i}) (i32.const {BLOCK_BYTES})))" for i in range(LANES)), 4)}
        (local.set $block_flags (local.get $flags))
        (br_if $next_block (local.tee $left (i32.sub (local.get $left) (i32.const 1)))))
      {lines(_store(), 3)}
      (local.set $out (i32.add (local.get $out) (i32.const {LANES * CV_BYTES})))
      (local.set $in (i32.add (local.get $in) (i32.mul (local.get $stride) (i32.const {LANES}))))
      (local.set $counter (i64.add (local.get $counter) (i64.mul (local.get $step) (i64.const {LANES}))))
      (br_if $inputs (i32.gt_s (local.tee $count (i32.sub (local.get $count) (i32.const {LANES}))) (i32.const 0)))))

  ;; What the command block says.
  (func $many (export "many")
    (call $hash (i32.const {INPUT})
      (i32.load offset=0 (i32.const 0)) (i32.load offset=4 (i32.const 0))
      (i64.load offset=8 (i32.const 0)) (i64.load offset=16 (i32.const 0))
      (i32.load offset=24 (i32.const 0)) (i32.load offset=28 (i32.const 0))
      (i32.load offset=32 (i32.const 0)) (i32.load offset=36 (i32.const 0))
      (i32.add (i32.const {OUTPUT}) (i32.load offset=40 (i32.const 0)))))

  ;; The CVs of parents, level by level, each behind the one before.
  (func $reduce (export "reduce") (local $count i32) (local $row i32) (local $next i32)
    (local.set $count (i32.load (i32.const 0)))
    (local.set $row (i32.const {OUTPUT}))
    (if (i32.gt_s (local.get $count) (i32.const 1)) (then
      (loop $level
        (local.set $next (i32.add (local.get $row) (i32.mul (local.get $count) (i32.const {CV_BYTES}))))
        (local.set $count (i32.shr_u (local.get $count) (i32.const 1)))
        (call $hash (local.get $row) (local.get $count) (i32.const 1) (i64.const 0) (i64.const 0)
          (i32.const {PARENT}) (i32.const 0) (i32.const 0) (i32.const {BLOCK_BYTES}) (local.get $next))
        (local.set $row (local.get $next))
        (br_if $level (i32.gt_s (local.get $count) (i32.const 1)))))))

  (func (export "levels")
    (call $many)
    (call $reduce)))
"""


def generate(output: Path) -> None:
    """Write `blake3.wat` and `blake3.wasm` into an existing directory."""
    from wasmtime import wat2wasm

    text = source()
    (output / "blake3.wat").write_text(text, encoding="utf-8")
    (output / "blake3.wasm").write_bytes(wat2wasm(text))


if __name__ == "__main__":
    generate(Path(sys.argv[1]) if len(sys.argv) > 1 else FOLDER)
