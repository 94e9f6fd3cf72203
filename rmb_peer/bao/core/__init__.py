"""Bao algorithms, without I/O: hash trees, outboards, encodings, slices and verification (docs/protocol/bao.md).

The root of every tree is the ordinary BLAKE3 hash of the content. A CV (chaining value) is the hash of a subtree, and a
pair is a parent node: the CVs of its two children. A group is a leaf of `2^chunk_log` chunks of 1 KiB. An outboard
stores the pairs separately from the content.
"""

from rmb_peer.bao.core.check import BadRange, Check, Finding, Report, Subtree
from rmb_peer.bao.core.decoder import Decoder, Proven
from rmb_peer.bao.core.encoder import Encoded, OutboardEncoder, encode_outboard
from rmb_peer.bao.core.errors import Damage, HashMismatch, Truncated, VerificationFailed, WrongArgument
from rmb_peer.bao.core.extract import extract
from rmb_peer.bao.core.layout import PairBlock, converted
from rmb_peer.bao.core.repair import Plan, Planner, proven_blocks
from rmb_peer.bao.core.selection import EVERYTHING, ChunkRanges
from rmb_peer.bao.core.store import CombinedStore, OutboardStore, Store, bytes_reader

__all__ = [
    "EVERYTHING",
    "BadRange",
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
    "Store",
    "Subtree",
    "Truncated",
    "VerificationFailed",
    "WrongArgument",
    "bytes_reader",
    "converted",
    "encode_outboard",
    "extract",
    "proven_blocks",
]
