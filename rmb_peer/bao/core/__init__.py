"""Bao algorithms, without I/O: hash trees, outboards, encodings, slices and verification (docs/protocol/bao.md).

The root of every tree is the ordinary BLAKE3 hash of the content. A CV (chaining value) is the hash of a subtree, and a
pair is a parent node: the CVs of its two children. A group is a leaf of `2^chunk_log` chunks of 1 KiB. An outboard
stores the pairs separately from the content.
"""

from rmb_peer.bao.core.check import BadRange, Check, Finding, Report, Subtree, check_store
from rmb_peer.bao.core.decoder import Decoder, Proven
from rmb_peer.bao.core.encoder import Encoded, OutboardEncoder, encode_outboard
from rmb_peer.bao.core.engines import best_engine, chosen_engine_name, engine_named
from rmb_peer.bao.core.errors import BadRangeSpec, Damage, HashMismatch, Truncated, VerificationFailed, WrongArgument
from rmb_peer.bao.core.extract import encode_combined, extract
from rmb_peer.bao.core.layout import PairBlock, converted
from rmb_peer.bao.core.range_spec import Request, decode_range_spec, encode_range_spec
from rmb_peer.bao.core.reader import VerifiedReader
from rmb_peer.bao.core.repair import Plan, Planner, proven_blocks
from rmb_peer.bao.core.selection import EVERYTHING, NOTHING, ChunkRanges
from rmb_peer.bao.core.store import CombinedStore, OutboardStore, Store, bytes_reader, store_with_header

__all__ = [
    "EVERYTHING",
    "NOTHING",
    "BadRange",
    "BadRangeSpec",
    "Check",
    "ChunkRanges",
    "CombinedStore",
    "Damage",
    "Decoder",
    "Encoded",
    "Finding",
    "HashMismatch",
    "OutboardEncoder",
    "OutboardStore",
    "PairBlock",
    "Plan",
    "Planner",
    "Proven",
    "Report",
    "Request",
    "Store",
    "Subtree",
    "Truncated",
    "VerificationFailed",
    "VerifiedReader",
    "WrongArgument",
    "best_engine",
    "bytes_reader",
    "check_store",
    "chosen_engine_name",
    "converted",
    "decode_range_spec",
    "encode_combined",
    "encode_outboard",
    "encode_range_spec",
    "engine_named",
    "extract",
    "proven_blocks",
    "store_with_header",
]
