"""Detection of files that a command must not overwrite: secrets, configurations and backups."""

import json
import re
from contextlib import suppress
from pathlib import Path

from rmb_peer.protocol.pasted import words_of
from rmb_peer.runtime.configuration.setting_values import secret_text
from rmb_peer.runtime.configuration.toml_text import parse_toml
from rmb_peer.runtime.files.text_file import NotText, TooLarge, read_text_file
from rmb_peer.store.archive import backup_of

SECRET = "a mnemonic or secret key"  # noqa: S105 - the name of a kind of file
CONFIGURATION = "a configuration"
BACKUP = "a backup"

TEXT_BYTES_MAX = 64 * 1024
"""Files larger than this are assumed to be neither a secret nor a configuration."""

_MNEMONIC_OR_SEED = re.compile(r"0x[0-9a-fA-F]{64}|[a-z]{3,8}( [a-z]{3,8}){11}(( [a-z]{3,8}){3}){0,4}")
_TICKETS_BYTES_MAX = 16 * 1024 * 1024
_TOPIC_TICKET = "rmbtopic1"
_KEY = re.compile(rf"^(-----BEGIN [A-Z ]*PRIVATE KEY-----|{_TOPIC_TICKET})", re.MULTILINE)


def kind_of(path: Path) -> str | None:
    """Classify a regular file as `SECRET`, `CONFIGURATION` (TOML or a JSON object) or `BACKUP`; else return None.

    Raises:
        OSError: the file cannot be read.
    """
    if backup_of(path) is not None:
        return BACKUP
    text = _text(path) or ""
    if _MNEMONIC_OR_SEED.fullmatch(secret_text(text)) or _KEY.search(text):
        return SECRET
    for parse in (parse_toml, json.loads):
        with suppress(ValueError, RecursionError):
            if isinstance(settings := parse(text), dict) and settings:
                return CONFIGURATION
    return None


def is_relay_ticket(path: Path) -> bool:
    """Return whether a file looks like a relay ticket file.

    Such a file has one line with a ticket and, optionally, the relay's name. An empty file also counts.

    Raises:
        OSError: the file cannot be read.
    """
    if (text := _text(path)) is None or _KEY.search(text):
        return False
    lines = [words for line in text.splitlines() if (words := line.partition("#")[0].split())]
    return len(lines) <= 1 and all(len(words) <= 2 for words in lines)


def has_topic_tickets(path: Path) -> bool:
    """Return whether a file looks like a list of topic tickets, the shared secrets that admit a twin to closed topics.

    It does if its first word outside comments has a topic ticket's prefix, or if it has only comments.

    Raises:
        OSError: the file cannot be read.
    """
    try:
        lines = read_text_file(path, _TICKETS_BYTES_MAX).splitlines()
    except (NotText, TooLarge):
        return False
    words = (word for line in lines for word in words_of(line.partition("#")[0]))
    return next(words, _TOPIC_TICKET).lower().startswith(_TOPIC_TICKET)


def _text(path: Path) -> str | None:
    try:
        return read_text_file(path, TEXT_BYTES_MAX)
    except (NotText, TooLarge):
        return None
