"""Expansion of a group in `--site` to its members."""

from collections.abc import Callable, Sequence

from rmb_peer.commands.shared.command_line import EXIT_USAGE, complain, redis_unreachable
from rmb_peer.commands.shared.store import EXIT_NO_STORE
from rmb_peer.protocol.groups import is_marked_group
from rmb_peer.runtime.display.printable import printable


def with_members(prog: str, url: str, sites: Sequence[int | str], work: Callable[[Sequence[int | str]], int]) -> int:
    """Call `work` with `sites`, or with the current members if that is a group, and return its exit code.

    If the gateway at the Redis `url` cannot list them, print an error instead.
    """
    if not is_marked_group(sites[0]):
        return work(sites)
    from rmb_peer.sdk.errors import CallError, StoreUnavailable
    from rmb_peer.sdk.sync import SyncClient

    try:
        with SyncClient(url) as client:
            members = client.members(str(sites[0]))
    except StoreUnavailable as error:
        complain(prog, redis_unreachable(url, error.reason))
        return EXIT_NO_STORE
    except CallError as error:
        complain(prog, printable(f"name the sites of {sites[0]} instead, because it cannot be listed: {error.text}"))
        return EXIT_USAGE
    return work(members)
