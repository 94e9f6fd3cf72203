"""A site directory, as `rmb-peer join` writes it."""

from pathlib import Path

from rmb_peer.commands.joining.directory import SiteDirectory
from rmb_peer.protocol.invitation import Invitation


def prepare(folder: Path, invitation: Invitation, redis: str | None) -> Path:
    """Create or extend a site directory without contacting the relay, and return its configuration file."""
    site = SiteDirectory(folder, invitation, redis)
    site.save_identity()
    site.save()
    return site.file
