"""A site's copy of its network's directory, without a registry client that fills it."""

import asyncio

from rmb_peer.registry.network.copy import DirectoryCopy
from rmb_peer.registry.network_view import NetworkView
from tests.support.directory import NETWORK


class LoneView(NetworkView):
    """A view that can ask no relay for a site's groups."""

    def __init__(self, on_unfollowed=lambda channel: None):
        super().__init__(NETWORK.account, groups_of=lambda twin: asyncio.sleep(0, ()), on_unfollowed=on_unfollowed)


def lone_copy(view=None):
    """A copy that can ask no relay for a new signing key."""
    view = view or LoneView(lambda channel: copy.note_unfollowed(channel))
    copy = DirectoryCopy(view, None, ask_keys=lambda url: asyncio.sleep(0), on_new_key=lambda: None)
    return copy
