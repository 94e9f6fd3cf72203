"""The flags of `rmb-peer bridge trash` and `restore`."""

import argparse
from datetime import datetime
from typing import Any, NamedTuple

from rmb_peer.bridges.core.object_safety import unsafe_key
from rmb_peer.runtime.configuration.settings import flag_type


class Destination(NamedTuple):
    """A bucket, and a prefix for the keys that are restored into it."""

    bucket: str
    prefix: str = ""


class _Once(argparse.Action):
    """Rejects a second selection, which would silently replace the first."""

    def __call__(
        self,
        parser: argparse.ArgumentParser,
        namespace: argparse.Namespace,
        values: Any,
        option_string: str | None = None,
    ) -> None:
        if getattr(namespace, self.dest) is not None:
            advice = "give it only once. Run the command once for each, or select them all with one --prefix"
            raise argparse.ArgumentError(self, advice)
        setattr(namespace, self.dest, values)


def add_flags(parser: argparse.ArgumentParser) -> None:
    """Add the flags that select objects in the trash, and say where to restore them."""
    group = parser.add_argument_group("trash and restore")
    add = group.add_mutually_exclusive_group().add_argument
    add(
        "--object",
        action=_Once,
        type=flag_type(_key),
        metavar="KEY",
        help="only the object with this key in the local bucket",
    )
    add(
        "--prefix",
        action=_Once,
        metavar="PREFIX",
        help="only the keys with this prefix in the local bucket; '' selects all",
    )
    add = group.add_argument
    add("--erase", action="store_true", help="trash: delete the entries of --object or --prefix for good")
    add(
        "--at",
        type=flag_type(_time),
        metavar="TIME",
        help="restore: the versions of a time such as 2026-03-01T08:00:00Z, also of overwritten objects "
        "(default: the last version of each deleted object)",
    )
    add(
        "--into",
        type=flag_type(_destination),
        metavar="BUCKET[/PREFIX]",
        help="restore: write to this place on the same server, and overwrite nothing (default: the original keys)",
    )


def _key(text: str) -> str:
    if not text:
        raise ValueError("the key is empty. To select all objects, use --prefix ''")
    return text


def _time(text: str) -> datetime:
    try:
        time = datetime.fromisoformat(text.upper())
    except ValueError:
        time = None
    if time is None or time.tzinfo is None:
        raise ValueError(f"expected a time and zone such as 2026-03-01T08:00:00Z, not {text[:80]!r}")
    return time


def _destination(text: str) -> Destination:
    from rmb_peer.bridges.configuration.bucket_settings import check_bucket

    bucket, _, folder = text.removesuffix("/").partition("/")
    check_bucket(bucket)
    if folder and (why := unsafe_key("", folder)):
        raise ValueError(f"choose another prefix: {why}")
    return Destination(bucket, folder and f"{folder}/")
