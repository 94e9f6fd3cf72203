"""Everything that a new cluster needs: a root, and for each member a certificate, a key and a configuration file."""

from pathlib import Path
from typing import Any

import orjson
from cryptography.hazmat.primitives.serialization import Encoding

from rmb_peer.px.certs import Pair, check_name, make_member, make_root, names_of, read_pair, write_pair
from rmb_peer.px.settings import read_json, read_settings
from rmb_peer.runtime.address import address_text, parse_address

RETRY_MS = 500
_OWN_PLACES = ("data", "in", "out", "socket", "reader")
"""Settings that a new member does not take from the others."""

Places = dict[str, tuple[str, int]]


def make_cluster(
    folder: Path, members: list[str], log: dict[str, object] | None = None, root_key: Path | None = None
) -> list[Path]:
    """Write the files of a cluster.

    Args:
        folder: where they go; must not exist.
        members: `name=host:port` of each.
        log: further settings for each configuration file.
        root_key: where the root's key goes instead of the folder.

    Returns:
        the configuration files.

    Raises:
        ValueError: a name or an address cannot be used, or the folder exists.
    """
    places: Places = {}
    for member in members:
        _place(member, places)
    if folder.exists():
        raise ValueError(f"{folder} exists; choose another folder, nothing is overwritten")
    write_root(folder, root_key)
    for name, (host, _) in places.items():
        write_member(folder, name, host, root_key)
    return [_write_config(folder, name, places, log or {}) for name in places]


def write_root(folder: Path, root_key: Path | None = None, *, force: bool = False) -> None:
    """Make `root.pem` and its key."""
    folder.mkdir(parents=True, exist_ok=True)
    write_pair(make_root(f"px {folder.name[:15]}"), folder / "root.pem", root_key or folder / "root.key", force=force)


def write_member(
    folder: Path, name: str, host: str = "", root_key: Path | None = None, *, force: bool = False
) -> tuple[Path, Path]:
    """Make a member's certificate and key. Returns both files."""
    files = folder / f"{name}.pem", folder / f"{name}.key"
    write_pair(make_member(_read_root(folder, root_key), name, host), *files, force=force)
    return files


def add_member(folder: Path, member: str, root_key: Path | None = None) -> list[Path]:
    """Make the files of one more member, and add it to `servers` of the others, whose other settings stay.

    Raises:
        ValueError: it cannot be done; nothing has changed.
    """
    others = [read_settings(path) for path in sorted(folder.glob("*.json"))]
    places = {one.name: (one.host, one.port) for one in others}
    places |= {peer.name: (peer.host, peer.port) for one in others for peer in one.peers}  # as the others reach it
    name = _place(member, places)
    write_member(folder, name, places[name][0], root_key)
    log: dict[str, object] = {}
    for one in others:
        content = read_json(one.file)
        content["servers"].append({"addr": address_text(*places[name]), "server_name": name})
        log = {key: value for key, value in content.get("log", {}).items() if key not in _OWN_PLACES}
        _write_json(one.file, content)
    return [*(one.file for one in others), _write_config(folder, name, places, log)]


def renew(folder: Path, root_key: Path | None = None) -> list[Path]:
    """Give every member whose key is in the folder a new certificate for it. Returns the new files.

    Raises:
        ValueError: it cannot be done; nothing has changed.
    """
    root = _read_root(folder, root_key)
    files = [file for file in sorted(folder.glob("*.pem")) if file.with_suffix(".key").exists()]
    pairs = {file: read_pair(file, file.with_suffix(".key")) for file in files}
    members = {file: pair for file, pair in pairs.items() if names_of(pair.certificate)}
    if not members:
        raise ValueError(f"{folder} holds no member's certificate with its key; make one: px certs node FOLDER NAME")
    for file, (certificate, key) in members.items():
        names = names_of(certificate)
        file.write_bytes(make_member(root, names[0], names[-1], key).certificate.public_bytes(Encoding.PEM))
    return list(members)


def _read_root(folder: Path, root_key: Path | None) -> Pair:
    return read_pair(folder / "root.pem", root_key or folder / "root.key")


def _place(member: str, places: Places) -> str:
    name, separator, address = member.partition("=")
    if not separator:
        raise ValueError(f"{member!r}: write NAME=HOST:PORT, for example alpha=10.0.0.1:7401")
    check_name(name)
    if name in places:
        raise ValueError(f"{name!r} is a member already")
    places[name] = parse_address(address)
    return name


def _write_config(folder: Path, name: str, places: Places, log: dict[str, object]) -> Path:
    tls = {"cert_path": f"{name}.pem", "key_path": f"{name}.key", "ca_cert_path": "root.pem"}
    content = {
        "me": {"id": name, "addr": address_text(*places[name]), "tls_config_info": tls},
        "retry_delay": RETRY_MS,
        "servers": [
            {"addr": address_text(*place), "server_name": other} for other, place in places.items() if other != name
        ],
    }
    return _write_json(folder / f"{name}.json", content | ({"log": log} if log else {}))


def _write_json(path: Path, content: Any) -> Path:
    path.write_bytes(orjson.dumps(content, option=orjson.OPT_INDENT_2) + b"\n")
    return path
