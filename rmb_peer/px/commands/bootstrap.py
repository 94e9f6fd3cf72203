"""Cluster bootstrap: creates a root CA, and a certificate, key and configuration file for each member."""

from pathlib import Path
from typing import Any

import orjson
from cryptography.hazmat.primitives.serialization import Encoding

from rmb_peer.px.certs import (
    MEMBER_DAYS,
    Pair,
    check_name,
    invalid_now,
    make_member,
    make_root,
    names_of,
    pair_files,
    read_certificates,
    read_pair,
    write_pair,
)
from rmb_peer.px.settings import read_json, read_settings
from rmb_peer.px.storage.file_sets import new_directory, write_files
from rmb_peer.px.validity import root_warning
from rmb_peer.runtime.network.address import address_text, parse_address

RETRY_MS = 500
_PER_MEMBER_KEYS = ("data", "in", "out", "socket", "reader")
"""Keys in the `log` section of a px configuration file that are not copied from existing members to a new member."""

Places = dict[str, tuple[str, int]]


def make_cluster(
    folder: Path, members: list[str], log: dict[str, object] | None = None, root_key: Path | None = None
) -> list[Path]:
    """Write the root CA and each member's certificate, key and configuration file for a new cluster.

    Args:
        folder: the output directory, which must not exist.
        members: `name=host:port` of each member.
        log: additional `log` settings for each configuration file.
        root_key: the path of the root's private key, instead of `folder/root.key`.

    Returns:
        the configuration files.

    Raises:
        ValueError: a name or an address is invalid, or the directory exists.
    """
    places: Places = {}
    for member in members:
        _add_address(member, places)
    if folder.exists():
        raise ValueError(f"{folder} exists; choose another directory, nothing is overwritten")
    root = _new_root(folder)
    root_key = root_key or folder / "root.key"
    files = pair_files(root, folder / "root.pem", root_key)
    for name in places:
        files |= _member_files(folder, root, name, places, log or {})
    if len({path.resolve() for path in files}) < 2 + 3 * len(places):
        raise ValueError(f"{root_key} is the name of another file of the cluster; choose another --root-key")
    with new_directory(folder):
        write_files(files, private=[root_key, *(folder / f"{name}.key" for name in places)])
    return [folder / f"{name}.json" for name in places]


def write_root(folder: Path, root_key: Path | None = None, *, force: bool = False) -> None:
    """Create a px cluster's root CA. Write its certificate to `root.pem` in `folder`, and its private key to
    `root_key`, by default `root.key` in `folder`.

    Existing files are overwritten only with `force`.
    """
    certificate = folder / "root.pem"
    key = root_key or folder / "root.key"
    if key.resolve() == certificate.resolve() or _is_member_key(key):
        raise ValueError(f"{key} is another file of the cluster; choose another --root-key")
    with new_directory(folder):
        write_pair(_new_root(folder), certificate, key, force=force)


def write_member(
    folder: Path, name: str, host: str = "", root_key: Path | None = None, *, force: bool = False
) -> tuple[Path, Path]:
    """Issue a TLS certificate for the px member `name`, signed by the root CA in `folder`. Write the certificate and
    its key to `folder`, and return both paths.

    `host` is an additional DNS name or IP address for the certificate. `root_key` is the path of the CA's key, if it is
    not in `folder`. Existing files are overwritten only with `force`.
    """
    files = folder / f"{name}.pem", folder / f"{name}.key"
    if root_key is not None and root_key.resolve() == files[1].resolve():
        raise ValueError(f"{root_key} is the root's key; choose another name for the member")
    write_pair(make_member(_read_root(folder, root_key), name, host), *files, force=force)
    return files


def add_members(folder: Path, members: list[str], root_key: Path | None = None) -> list[Path]:
    """Create a certificate, key and configuration file in `folder` for each new px member, given as `name=host:port`.

    Also add the new members to the `servers` list in the existing configuration files.

    Returns:
        the paths of all configuration files.

    Raises:
        ValueError: an argument or a file is invalid; nothing was changed.
    """
    others = [read_settings(path) for path in sorted(folder.glob("*.json"))]
    places = {one.name: (one.host, one.port) for one in others}
    places |= {peer.name: (peer.host, peer.port) for one in others for peer in one.peers}  # prefer the public address
    names = [_add_address(member, places) for member in members]
    root = _read_root(folder, root_key)
    files = {}
    log: dict[str, object] = {}
    for one in others:
        content = read_json(one.file)
        content["servers"] += [{"addr": address_text(*places[name]), "server_name": name} for name in names]
        log = {key: value for key, value in content.get("log", {}).items() if key not in _PER_MEMBER_KEYS}
        files[one.file] = _json(content)
    for name in names:
        files |= _member_files(folder, root, name, places, log)
    write_files(files, private=[folder / f"{name}.key" for name in names])
    return [path for path in files if path.suffix == ".json"]


def renew(folder: Path, root_key: Path | None = None) -> list[Path]:
    """Reissue the certificate of every member whose key is in `folder`, keeping the keys. Return the new files.

    Raises:
        ValueError: a file is missing or invalid; nothing was changed.
    """
    root = _read_root(folder, root_key)
    files = [file for file in sorted(folder.glob("*.pem")) if file.with_suffix(".key").exists()]
    pairs = {file: read_pair(file, file.with_suffix(".key")) for file in files}
    members = {file: pair for file, pair in pairs.items() if names_of(pair.certificate) and file.name != "root.pem"}
    if not members:
        raise ValueError(f"{folder} has no member certificate with its key; create one: px certs node FOLDER NAME")
    renewed = {}
    for file, (certificate, key) in members.items():
        names = names_of(certificate)
        renewed[file] = make_member(root, names[0], names[-1], key).certificate.public_bytes(Encoding.PEM)
    write_files(renewed)
    return list(members)


def short_root_warning(folder: Path, root_key: Path | None = None) -> str:
    """Return a warning if a member certificate issued today would outlive the root CA certificate.

    Otherwise return an empty string.
    """
    return root_warning(_read_root(folder, root_key).certificate, MEMBER_DAYS)


def _new_root(folder: Path) -> Pair:
    return make_root(f"px {folder.name[:15]}")


def _read_root(folder: Path, root_key: Path | None) -> Pair:
    root = read_pair(folder / "root.pem", root_key or folder / "root.key")
    if invalid_now(root.certificate):
        raise ValueError(f"nothing was changed: {root_warning(root.certificate)}")
    return root


def _is_member_key(key: Path) -> bool:
    certificate = key.with_name(f"{key.stem}.pem")
    if not key.exists() or certificate.name == "root.pem":
        return False
    try:
        return bool(names_of(read_certificates(certificate)[0]))
    except ValueError:
        return False


def _add_address(member: str, places: Places) -> str:
    name, separator, address = member.partition("=")
    if not separator:
        raise ValueError(f"{member!r}: expected NAME=HOST:PORT, for example alpha=10.0.0.1:7401")
    check_name(name)
    if name.lower() in map(str.lower, places):
        raise ValueError(f"{name!r} is already a member")
    places[name] = parse_address(address)
    return name


def _member_files(folder: Path, root: Pair, name: str, places: Places, log: dict[str, object]) -> dict[Path, bytes]:
    if (config := folder / f"{name}.json").exists():
        raise ValueError(f"{config} exists; choose another name for the member")
    files = pair_files(make_member(root, name, places[name][0]), folder / f"{name}.pem", folder / f"{name}.key")
    tls = {"cert_path": f"{name}.pem", "key_path": f"{name}.key", "ca_cert_path": "root.pem"}
    content = {
        "me": {"id": name, "addr": address_text(*places[name]), "tls_config_info": tls},
        "retry_delay": RETRY_MS,
        "servers": [
            {"addr": address_text(*place), "server_name": other} for other, place in places.items() if other != name
        ],
    }
    return files | {config: _json(content | ({"log": log} if log else {}))}


def _json(content: Any) -> bytes:
    return orjson.dumps(content, option=orjson.OPT_INDENT_2) + b"\n"
