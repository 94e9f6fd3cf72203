"""The directories of `rmb-peer dev --sites`: which ones it may use, and the ports that are stored in them."""

import json
import os
from collections.abc import Callable, Iterable
from pathlib import Path
from urllib.parse import urlsplit

from rmb_peer.commands.demo.part import PartFailed
from rmb_peer.commands.joining import MNEMONIC, STATUS_TOKEN, STORE, TICKET
from rmb_peer.commands.joining.toml_edit import with_settings
from rmb_peer.embedded.folder import EmbeddedServerFailed, lock_folder
from rmb_peer.gateway.configuration.config import load_site
from rmb_peer.protocol.errors import BadRequest
from rmb_peer.runtime.configuration.settings import CONFIG_BYTES_MAX
from rmb_peer.runtime.configuration.site_files import (
    CONFIG_NAME,
    DIRECTORY_DEFAULT,
    own_file,
    read_config_file,
    relay_file,
)
from rmb_peer.runtime.files.output_files import replacing
from rmb_peer.runtime.files.text_file import read_text_file
from rmb_peer.runtime.network.ports import free_port, is_free

RELAY_DATA = Path("rmb-dev-relay")
"""The relay's data directory, beside the sites."""

HOST = "127.0.0.1"

_ADVICE = "Choose another site name, or run this in another directory"


def config_of_site(name: str) -> Path:
    """Return the configuration file of the site `name`."""
    return Path(name, CONFIG_NAME)


def pending_invitation(name: str) -> Path:
    """Return the file that holds a site's invitation until it has joined, so that an interrupted start can resume."""
    return RELAY_DATA / f"{name}.invitation"


def check_usable(name: str, pin: str | None) -> None:
    """Raise `PartFailed` unless the directory `name` is missing, has none of a site's files, or is this relay's site.

    `pin` is the relay's TLS key. Before the relay runs it is `None`, and a site passes if the relay has data.
    """
    folder = Path(name)
    file = config_of_site(name)
    if folder == RELAY_DATA or (os.path.lexists(folder) and not folder.is_dir()):
        raise PartFailed(f"./{name} cannot be a site's directory. {_ADVICE}")
    if file.exists():
        if not (RELAY_DATA.exists() if pin is None else any(one.endswith(pin) for one in load_site(file).relay_pin)):
            raise PartFailed(f"./{name} is a site, but not of the relay in ./{RELAY_DATA}. {_ADVICE}")
    elif not pending_invitation(name).exists():
        files = [folder / one for one in (MNEMONIC, TICKET, STORE, STATUS_TOKEN, DIRECTORY_DEFAULT)]
        if found := next(filter(os.path.lexists, [*files, file, own_file(file), relay_file(file)]), None):
            raise PartFailed(f"./{found} exists, and a new site would use or hide it. {_ADVICE}")


def check_not_cloned(names: Iterable[str]) -> None:
    """Raise `PartFailed` with the way out if sites have only their settings, as in a clone of a git repository."""
    moves = [f"  mv -i {config_of_site(name)} {name}/gateway.old.toml" for name in names if _lacks_its_key(name)]
    if moves:
        raise PartFailed(
            f"a site has settings but no {MNEMONIC}, as in a fresh clone. Restore that file, or else move the settings "
            "aside, run this again, and copy the lines that you had added to the new files:\n" + "\n".join(moves)
        )


def _lacks_its_key(name: str) -> bool:
    file = config_of_site(name)
    if not file.is_file() or os.path.lexists(Path(name, MNEMONIC)):
        return False
    try:
        return read_config_file(file).get("mnemonic-file") == MNEMONIC
    except BadRequest:  # `check_usable` rejects it
        return False


def is_in_use(data: Path) -> bool:
    """Return whether a running relay or gateway holds the lock of this data directory."""
    try:
        if data.is_dir():
            lock_folder(data).close()
    except EmbeddedServerFailed:
        return True
    return False


def relay_address(report: Callable[[str], None]) -> str:
    """Return the address at which the relay last ran, or another one if its port is taken or it has never run."""
    try:
        port = urlsplit(json.loads((RELAY_DATA / "relay.json").read_bytes())["url"]).port
    except (FileNotFoundError, ValueError):
        port = None
    if port and not is_free(port):
        report(f"Port {port} is taken, so the relay moves. If that program does not respond, this takes 30 s.")
        port = None
    return f"{HOST}:{port or free_port()}"


def move_status_page(file: Path) -> None:
    """Give a stopped site's status page another port if its own is taken, because the gateway would not start."""
    host, _, port = str(read_config_file(file).get("http", "")).rpartition(":")
    if host == HOST and not is_free(int(port)):
        text = with_settings(read_text_file(file, CONFIG_BYTES_MAX), {"http": f"{HOST}:{free_port()}"})
        with replacing(file) as part:
            part.write_text(text, encoding="utf-8", newline="")
