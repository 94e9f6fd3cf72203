"""Remembers the name that a site of a fleet chose, to recognise a copy of its key on a machine with another name."""

from contextlib import suppress
from pathlib import Path

from rmb_peer.protocol.errors import BadRequest
from rmb_peer.protocol.site_names import is_site_name
from rmb_peer.registry.network.own_file import saved_site
from rmb_peer.runtime.configuration.site_files import own_file
from rmb_peer.runtime.files.directory_owner import as_owner
from rmb_peer.runtime.files.output_files import replacing
from rmb_peer.runtime.files.text_file import NotText, TooLarge, read_text_file

FILE = "chosen-name"


def _read(folder: Path) -> str | None:
    with suppress(OSError, NotText, TooLarge), as_owner(folder):
        return name if is_site_name(name := read_text_file(folder / FILE, 256).strip()) else None
    return None


def _copied(folder: Path, name: str, wanted: str, remedy: str) -> BadRequest:
    return BadRequest(
        f"{folder} has the key of {name}, but --name is {wanted}. If this machine is a copy of {name}, delete that "
        f"directory here, so that it joins as a new site. If it is {name} itself, {remedy}"
    )


def save_chosen_name(folder: Path, wanted: str | None, listed: str) -> None:
    """Remember the name with which a site has joined. Raise `BadRequest` if its key is another site's."""
    chosen = _read(folder)
    if (wanted or chosen or listed) == listed:
        with as_owner(folder), replacing(folder / FILE) as part:
            part.write_text(f"{listed}\n")
    elif wanted is not None and wanted != chosen:
        raise _copied(folder, listed, wanted, "give that name; `rmb-relay rename` changes it")


def check_chosen_name(config: Path, wanted: str) -> None:
    """Raise `BadRequest` unless the site has joined with the name `wanted`, or has been renamed to it."""
    if (chosen := _read(folder := config.parent)) and chosen != wanted:
        if (site := saved_site(own_file(config))) is None or site.name != wanted:
            raise _copied(folder, chosen, wanted, f"write its new name into {folder / FILE}")
        with suppress(OSError):  # the next start tries again
            save_chosen_name(folder, wanted, wanted)
