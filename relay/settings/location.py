"""The addresses at which commands on the same machine reach a relay.

A relay records them in its data directory. The file also marks the directory as a relay's.
"""

import json
import logging
import os
from dataclasses import asdict, dataclass
from pathlib import Path

from relay.entrance.certificates import OWN_CERTIFICATE
from relay.settings.config import RelayConfig
from relay.settings.sockets import local_address
from rmb_peer.embedded.valkey import STORE_FOLDER
from rmb_peer.runtime.files.directory_owner import as_owner
from rmb_peer.runtime.files.output_files import replacing
from rmb_peer.runtime.logs import event, get_logger

LOCATION_FILE = "relay.json"


@dataclass(frozen=True, slots=True)
class Location:
    """How to reach a relay from its own machine.

    Attributes:
        url: the HTTP URL of its main port.
        admin_url: the URL of its metrics and health checks.
        certificate: the path of its TLS certificate, if it has one.
        token_file: the path of its `--status-token-file`, if it has one.
    """

    url: str
    admin_url: str
    certificate: str | None = None
    token_file: str | None = None


def location_of(config: RelayConfig, port: int, admin_port: int) -> Location:
    """Return the location of a relay that has these settings and listens on these ports."""
    limits = config.limits
    admin_host = config.operating.admin_host
    certificate = config.data_folder / OWN_CERTIFICATE if limits.tls_own else limits.tls_certificate
    url = f"{'https' if certificate else 'http'}://{local_address(config.listen_host, port)}"
    admin_url = url if admin_host is None else f"http://{local_address(admin_host, admin_port)}"
    files = certificate, config.operating.status_token_file
    return Location(url, admin_url, *(str(file.absolute()) if file else None for file in files))


def write_location(config: RelayConfig, port: int, admin_port: int) -> None:
    """Record a relay's location in its data directory, if it has one. A failure is only logged."""
    folder = config.data_folder
    # With an external Redis, a directory that holds an embedded one may be another relay's.
    is_ours = config.limits.tls_own or (os.path.lexists(folder) and not os.path.lexists(folder / STORE_FOLDER))
    if config.shared_port or ((config.redis_url or config.redis_cluster) and not is_ours):
        return
    try:
        with as_owner(folder), replacing(folder / LOCATION_FILE) as part:
            part.write_text(json.dumps(asdict(location_of(config, port, admin_port))), encoding="utf-8")
    except OSError as error:
        event(get_logger("relay"), logging.WARNING, "`rmb-relay status` will need --url", reason=str(error))


def read_location(folder: Path) -> Location | None:
    """Return the location that a relay last recorded in the data directory `folder`; None if none can be read."""
    try:
        fields = json.loads((folder / LOCATION_FILE).read_bytes())
        files = fields["certificate"], fields.get("token_file")
        return Location(str(fields["url"]), str(fields["admin_url"]), *(str(file) if file else None for file in files))
    except (OSError, ValueError, KeyError, TypeError):
        return None
