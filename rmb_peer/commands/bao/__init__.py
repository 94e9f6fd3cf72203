"""`rmb-peer bao`: encodes, verifies, slices, decodes and repairs content with BLAKE3 verified streaming.

Needs no gateway or Redis. This module defines the flags; the `bao_*` modules implement the actions.
"""

import argparse
import re
from pathlib import Path

from rmb_peer.commands.shared.command_line import EXIT_FAILED, EXIT_USAGE, complain, exit_on_sigterm, make_parser
from rmb_peer.runtime.configuration.quantities import read_integer, read_size
from rmb_peer.runtime.configuration.settings import flag_type
from rmb_peer.runtime.extras import has_extra, needs_extra

PROG = "rmb-peer bao"

_CHUNK_LOG_MAX = 10
_THREADS_MAX = 64  # estimate

_EPILOG = """\
examples:
  rmb-peer bao encode disk.img                       print the root hash, write the outboard to disk.img.bao4
  cat disk.img | rmb-peer bao encode - -o disk.bao4
  rmb-peer bao verify disk.img disk.img.bao4 --root HASH --ranges
  rmb-peer bao slice disk.img disk.img.bao4 --root HASH --start 1000000 --len 5000 -o part
  rmb-peer bao decode part --root HASH --start 1000000 --len 5000 > bytes
  rmb-peer bao encode disk.img --combined -o - | ssh host rmb-peer bao decode - --root HASH -o disk.img
  rmb-peer bao repair disk.img disk.img.bao4 --root HASH --from /mnt/copy/disk.img

repair over a network:
  rmb-peer bao repair disk.img disk.img.bao4 --root HASH --plan          prints the damaged chunks, such as 768-783
  rmb-peer bao slice disk.img disk.img.bao4 --root HASH --chunks 768-783 -o part        run on an intact copy
  rmb-peer bao repair disk.img disk.img.bao4 --root HASH --from-slice part

The root hash is the ordinary BLAKE3 hash of the content. An outboard holds 64 bytes for each group of 16 KiB (chunk log
4, as iroh-blobs and rhio have it). --chunk-log 0 together with --with-size is the format of the bao tool.
- stands for standard input or output.

--json: one object on standard output, or on standard error when standard output carries data. Always: action,
seconds, bytes. Damage: kind, item, start, length, number, text.

exit codes:
  0  success; all content was verified
  1  the content is damaged (details on standard error), or a file cannot be read or written
  2  wrong usage, or the extra s3 is missing; only `hash` works without it
"""


def build_parser() -> argparse.ArgumentParser:
    """Build the argument parser of `rmb-peer bao`."""
    parser = make_parser(
        PROG, "Encode, verify, slice, decode and repair content with BLAKE3 hash trees (Bao).", _EPILOG
    )
    actions = parser.add_subparsers(dest="action", required=True, metavar="encode|hash|verify|slice|decode|repair")
    _add_encode(_action(actions, "encode", "compute the root hash and write the outboard (hash tree)"))
    _add_hash(_action(actions, "hash", "compute the root hash only"))
    _add_verify(_action(actions, "verify", "check a file against its outboard"))
    _add_slice(_action(actions, "slice", "extract a range that can be verified on its own"))
    _add_decode(_action(actions, "decode", "verify an encoding and write the content"))
    _add_repair(_action(actions, "repair", "repair a damaged file and its outboard"))
    return parser


def main(argv: list[str]) -> int:
    """Run `rmb-peer bao` and return its exit code; the help lists the codes."""
    arguments = build_parser().parse_args(argv)
    if arguments.action != "hash" and not has_extra("s3"):
        complain(PROG, needs_extra("a hash tree", "s3"))
        return EXIT_USAGE
    from rmb_peer.bao.core.errors import CompilerFailed, VerificationFailed, WrongArgument
    from rmb_peer.bao.files.reading import ContentChanged
    from rmb_peer.commands.bao import common, cut, encode, repair, verify

    exit_on_sigterm()
    try:
        match arguments.action:
            case "encode":
                return encode.encode(arguments)
            case "hash":
                return encode.hash_files(arguments)
            case "verify":
                return verify.verify(arguments)
            case "slice":
                return cut.cut(arguments)
            case "decode":
                return cut.decode(arguments)
            case _:
                return repair.repair(arguments)
    except VerificationFailed as error:
        complain(PROG, common.source_name(arguments) + str(error))
        return EXIT_FAILED
    except WrongArgument as error:
        complain(PROG, str(error))
        return EXIT_USAGE
    except BrokenPipeError:
        raise  # handled by `run_command`
    except (OSError, ContentChanged, CompilerFailed) as error:
        reason = f"{error.filename}: {error.strerror}" if isinstance(error, OSError) and error.filename else str(error)
        complain(PROG, f"cannot use {reason}" if isinstance(error, OSError) else reason)
        return EXIT_FAILED


def _action(
    actions: "argparse._SubParsersAction[argparse.ArgumentParser]", name: str, text: str
) -> argparse.ArgumentParser:
    action = actions.add_parser(name, help=text, description=text[0].upper() + text[1:] + ".", allow_abbrev=False)
    action.add_argument("--json", action="store_true", help="report as one JSON object")
    action.add_argument("--quiet", action="store_true", help="no progress bar")
    return action


def _add_threads(action: argparse.ArgumentParser) -> None:
    action.add_argument(
        "--threads",
        metavar="N",
        type=flag_type(read_integer, 1, _THREADS_MAX),
        help="number of threads (default: up to 4)",
    )


def _add_format(action: argparse.ArgumentParser, what: str) -> None:
    action.add_argument(
        "--chunk-log", metavar="N", type=_chunk_log, default=4, help=f"group size of the {what}: 2^N KiB (default 4)"
    )


def _add_outboard_format(action: argparse.ArgumentParser) -> None:
    _add_format(action, "outboard")
    action.add_argument(
        "--order", choices=("pre", "post"), default="pre", help="order of the outboard's hash pairs (default pre)"
    )
    action.add_argument(
        "--with-size", action="store_true", help="the outboard includes the content size: first (pre) or last (post)"
    )


def _add_stored(action: argparse.ArgumentParser) -> None:
    """Add the command-line arguments for a file, its hash tree file (outboard), its BLAKE3 hash and its size."""
    action.add_argument("file", metavar="FILE", type=Path)
    action.add_argument("outboard", metavar="OUTBOARD", type=Path)
    _add_root(action)
    _add_outboard_format(action)
    action.add_argument("--size", metavar="BYTES", type=_size, help="expected size of FILE (default: its actual size)")


def _add_root(action: argparse.ArgumentParser) -> None:
    action.add_argument("--root", metavar="HASH", type=_root, required=True, help="trusted root hash, 64 hex digits")


def _add_selection(action: argparse.ArgumentParser) -> None:
    action.add_argument("--start", metavar="BYTE", type=_size, help="first byte (default 0)")
    action.add_argument("--len", metavar="BYTES", type=_size, help="how many bytes (default: to the end)")
    action.add_argument(
        "--chunks", metavar="LIST", type=_chunks, help="1 KiB chunks instead of --start and --len, such as 0-15,40,96-"
    )


def _add_encode(action: argparse.ArgumentParser) -> None:
    action.add_argument("file", metavar="FILE", help="content; - for standard input")
    action.add_argument("-o", "--out", metavar="OUT", help="where to write (default: FILE.baoN, N being the chunk log)")
    _add_outboard_format(action)
    action.add_argument("--combined", action="store_true", help="write the size, hash pairs and content as one stream")
    _add_threads(action)


def _add_hash(action: argparse.ArgumentParser) -> None:
    action.add_argument("files", metavar="FILE", nargs="+", help="content; - for standard input")
    _add_threads(action)


def _add_verify(action: argparse.ArgumentParser) -> None:
    _add_stored(action)
    action.add_argument("--ranges", action="store_true", help="print which ranges are good and which are bad")
    _add_threads(action)


def _add_slice(action: argparse.ArgumentParser) -> None:
    action.add_argument("file", metavar="FILE", type=Path, help="content, or a combined encoding")
    action.add_argument("outboard", metavar="OUTBOARD", type=Path, nargs="?", help="leave out for a combined encoding")
    _add_root(action)
    _add_outboard_format(action)
    action.add_argument("--size", metavar="BYTES", type=_size, help="expected size of FILE (default: its actual size)")
    _add_selection(action)
    action.add_argument(
        "--slice-log", metavar="N", type=_chunk_log, help="group size of the slice (default: that of the outboard)"
    )
    action.add_argument("-o", "--out", metavar="OUT", default="-", help="where to write (default: standard output)")


def _add_decode(action: argparse.ArgumentParser) -> None:
    action.add_argument("file", metavar="FILE", nargs="?", default="-", help="encoding (default: standard input)")
    _add_root(action)
    _add_format(action, "encoding")
    _add_selection(action)
    action.add_argument("-o", "--out", metavar="OUT", default="-", help="where to write (default: standard output)")


def _add_repair(action: argparse.ArgumentParser) -> None:
    _add_stored(action)
    source = action.add_mutually_exclusive_group()
    source.add_argument("--from", metavar="COPY", type=Path, dest="copy", help="another copy of FILE, trusted or not")
    source.add_argument(
        "--from-slice", metavar="SLICE", help="a slice of exactly the damaged chunks; - for standard input"
    )
    source.add_argument("--plan", action="store_true", help="change nothing, print the chunks that have to be fetched")
    _add_threads(action)


_chunk_log = flag_type(read_integer, 0, _CHUNK_LOG_MAX)
_size = flag_type(read_size, 0, 2**64 - 1)


def _root(text: str) -> bytes:
    if not re.fullmatch(r"[0-9a-fA-F]{64}", text):
        raise argparse.ArgumentTypeError("a root hash has 64 hex digits")
    return bytes.fromhex(text)


def _chunks(text: str) -> list[tuple[int, int | None]]:
    """Parse `--chunks`, inclusive ranges of 1 KiB chunk numbers such as `0-15,40,96-`, into half-open (start, end)
    pairs.

    An end of None means to the end of the file.
    """
    ranges: list[tuple[int, int | None]] = []
    for part in text.split(","):
        match = re.fullmatch(r"([0-9]{1,19})(-([0-9]{1,19})?)?", part)
        if match is None:
            raise argparse.ArgumentTypeError(f"expected a chunk range such as 40, 0-15 or 96-, got {part!r}")
        first, dash, last = match.groups()
        end = None if dash and last is None else int(last or first) + 1
        if end is not None and end <= int(first):
            raise argparse.ArgumentTypeError(f"{part!r} ends before it begins")
        ranges.append((int(first), end))
    return ranges
