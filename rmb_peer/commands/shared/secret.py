"""Reading of an identity's secret from a flag, a file, the environment, or a prompt.

A secret in a flag is visible to every user in the process list; the other sources are not.
"""

import getpass
import logging
import os
import stat
import sys
from argparse import ArgumentParser
from pathlib import Path

from rmb_peer.protocol.errors import BadSecret
from rmb_peer.runtime.configuration.setting_values import secret_text
from rmb_peer.runtime.configuration.settings import path_type
from rmb_peer.runtime.configuration.site_files import CONFIG_NAME, advice_on_site_above
from rmb_peer.runtime.files.directory_owner import reading_settings
from rmb_peer.runtime.files.output_files import check_file_name, create_file
from rmb_peer.runtime.files.text_file import NotText, TooLarge, read_text_file
from rmb_peer.runtime.logs import event, get_logger

SECRET_VARIABLE = "RMB_MNEMONIC"  # noqa: S105 - the name of a variable, not what it holds
"""Environment variable that may hold the mnemonic or seed."""

SECRET_BYTES_MAX = 4096
"""Maximum size of a mnemonic file. A 24-word mnemonic has under 220 bytes, so a larger file is the wrong one."""

_NO_SITE = "With an invitation, run `rmb-peer join` instead"
_LOG = get_logger("secret")


def add_secret_flags(parser: ArgumentParser) -> None:
    """Add the `-m/--mnemonic` and `--mnemonic-file` flags (spec rmb 8.1)."""
    parser.add_argument(
        "-m",
        "--mnemonic",
        metavar="WORDS",
        help="mnemonic, or a 0x seed of 64 hex digits. Other users can see it in the process list: prefer "
        f"--mnemonic-file, the variable {SECRET_VARIABLE}, or the prompt",
    )
    parser.add_argument(
        "--mnemonic-file",
        type=path_type,
        metavar="FILE",
        help="file that holds the mnemonic or seed and nothing else; chmod 600 it",
    )


def read_secret(mnemonic: str | None, mnemonic_file: Path | None) -> str:
    """Return the mnemonic or seed from the first of: flag, file, `RMB_MNEMONIC`, a prompt on a terminal.

    Args:
        mnemonic: value of `--mnemonic`, if given.
        mnemonic_file: value of `--mnemonic-file`, if given.

    Returns:
        the secret without surrounding quotes and whitespace; `secret.mini_secret` validates it.

    Raises:
        BadSecret: no secret is given, or the file is unusable; the message includes advice.
    """
    if mnemonic is not None and mnemonic_file is not None:
        raise BadSecret("give either --mnemonic or --mnemonic-file, not both")
    if mnemonic is not None:
        return _not_empty(mnemonic, "--mnemonic")
    if mnemonic_file is not None:
        return _not_empty(_read_file(mnemonic_file), str(mnemonic_file))
    secret = secret_text(os.environ.get(SECRET_VARIABLE, ""))
    if secret:  # compose files use an empty value for "not set"
        return secret
    advice = advice_on_site_above()
    if sys.stdin is not None and sys.stdin.isatty():
        print(advice or _NO_SITE, file=sys.stderr)
        return _not_empty(_prompt(), "the prompt")
    raise BadSecret(
        f"no mnemonic: give --mnemonic-file FILE, or set {SECRET_VARIABLE}, or start on a terminal to be prompted; "
        f"`rmb-peer keys new` creates one. {advice or _NO_SITE}"
    )


def write_secret(path: Path, secret: str) -> None:
    """Write a secret to a new file with mode 600, and sync it.

    If root writes it into a site directory, it goes to that directory's owner, whose gateway must read it.

    Raises:
        OSError: the file exists already, or cannot be written.
    """
    check_file_name(path)
    is_in_site = os.path.lexists(path.parent / CONFIG_NAME)
    create_file(path, f"{secret}\n".encode(), owner=path.parent.stat() if is_in_site else None)


def _not_empty(text: str, source: str) -> str:
    secret = secret_text(text)
    if not secret:
        raise BadSecret(f"the mnemonic from {source} is empty")
    return secret


def _read_file(path: Path) -> str:
    try:
        with reading_settings():
            text = read_text_file(path, SECRET_BYTES_MAX)
            mode = path.stat().st_mode
    except OSError as error:
        raise BadSecret(f"cannot read the mnemonic file {path}: {error.strerror}") from None
    except TooLarge:
        raise BadSecret(
            f"the mnemonic file {path} is longer than {SECRET_BYTES_MAX} bytes: is it the right file?"
        ) from None
    except NotText as error:
        raise BadSecret(f"the mnemonic file {path} {error}") from None
    if stat.S_ISREG(mode) and mode & (stat.S_IRGRP | stat.S_IROTH):
        event(_LOG, logging.WARNING, "the mnemonic file is readable by others: chmod 600 it", file=str(path))
    return text


def _prompt() -> str:
    try:
        return getpass.getpass("mnemonic or 0x seed (not shown): ")
    except EOFError:
        raise BadSecret("no mnemonic was typed") from None
