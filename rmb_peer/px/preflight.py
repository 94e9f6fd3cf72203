"""Checks whether a px member could start with its configuration, without changing a file or contacting a peer."""

import os
from pathlib import Path

from cryptography import x509

from rmb_peer.protocol.pb import paxos_pb2 as pb
from rmb_peer.px.api.pipe_ends import check_fifo
from rmb_peer.px.certs import Credentials, names_of
from rmb_peer.px.settings import Settings
from rmb_peer.px.storage.data_directory import IDENTITY
from rmb_peer.px.storage.reader import Archive, JournalError
from rmb_peer.px.transport.bind_check import address_problem
from rmb_peer.px.transport.handshake import Handshaker
from rmb_peer.px.validity import certificate_warnings


def check_config(settings: Settings) -> tuple[list[str], list[str]]:
    """Check that a px member could start on this machine: its listen address, files and certificates.

    Return the errors that would prevent startup, and the warnings.
    """
    errors = [address_problem(settings), *_file_problems(settings)]
    warnings = list(settings.warnings)
    try:
        credentials = Handshaker(settings, pb.Card()).credentials
    except ValueError as error:
        errors.append(str(error))
    else:
        warnings += credential_warnings(settings, credentials, {})
    return list(filter(None, errors)), warnings


def credential_warnings(settings: Settings, credentials: Credentials, peers: dict[str, x509.Certificate]) -> list[str]:
    """Return warnings about certificates that are expiring, invalid, or issued for the wrong name or by the wrong root.

    `peers` holds the last certificate seen of each other member.
    """
    warnings = certificate_warnings(settings.name, credentials, peers)
    if settings.name not in (names := names_of(credentials.chain[0])):
        warnings.append(f"me.id is {settings.name!r}, but {settings.certificate} is for {names}: others will reject it")
    if not credentials.has_trusted_issuer() and not any(peer.roots for peer in settings.peers):
        warnings.append(f"{settings.certificate} is not signed by a root in {settings.roots}: px certs renew FOLDER")
    return warnings


def _file_problems(settings: Settings) -> list[str]:
    problems = []
    directory = next(path for path in (settings.data, *settings.data.absolute().parents) if os.path.lexists(path))
    if not directory.is_dir() or not os.access(directory, os.W_OK | os.X_OK):
        problems.append(f"log.data: {directory} must be a directory that this user can write")
    elif (settings.data / IDENTITY).exists():
        problems.append(_journal_problem(settings))
    if settings.socket.exists() and not settings.socket.is_socket():
        problems.append(f"log.socket: {settings.socket} exists and is not a socket")
    files = [("socket", str(settings.socket)), ("out", settings.output), *(("in", way) for way in settings.inputs)]
    for key, path in ((key, Path(way)) for key, way in files if way not in ("", "-")):
        if path.exists():
            if path.is_dir() or not os.access(path, os.W_OK):
                problems.append(f"log.{key}: {path} must be a file that this user can write")
        elif path.parent != settings.data and not (path.parent.is_dir() and os.access(path.parent, os.W_OK)):
            problems.append(f"log.{key}: {path.parent} must be a directory that this user can write")
        try:
            if key == "in":
                check_fifo(path)
        except ValueError as error:
            problems.append(f"log.in: {error}")
    return problems


def _journal_problem(settings: Settings) -> str:
    try:
        owner = Archive(settings.data).identity().member
    except (JournalError, OSError) as error:
        return f"log.data: {error}"
    return "" if owner == settings.name else f"log.data: {settings.data} belongs to the member {owner!r}"
