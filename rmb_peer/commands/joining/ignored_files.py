"""Keeps a new site's keys and data out of git, also in a directory that holds the user's own files."""

import sys
from functools import partial
from pathlib import Path

from rmb_peer.commands.joining import MNEMONIC, STATUS_TOKEN, STORE, TICKET
from rmb_peer.runtime.display.printable import printable
from rmb_peer.runtime.files.directory_owner import open_output
from rmb_peer.runtime.files.git_ignore import DATA, GIT_IGNORE

_RULES = f"""\
# The site's keys, logins and stored data must not be committed.
/{MNEMONIC}
/{TICKET}
/{STATUS_TOKEN}
/gateway.*.json
/*.url
"""


def keep_out_of_git(folder: Path) -> None:
    """Append a new site's keys and data to the `.gitignore` of its directory, unless it has them. A failure warns."""
    rules = _RULES if (folder / STORE).exists() else f"{_RULES}/{STORE}/\n"  # an existing one may be the user's
    try:
        with open(folder / GIT_IGNORE, "a+b", opener=partial(open_output, mode=0o600)) as file:
            file.seek(0)
            before = file.read()
            if not before.startswith(DATA.encode()) and f"/{MNEMONIC}".encode() not in before.split():
                file.write((b"\n" if before else b"") + rules.encode())
    except OSError as error:
        warning = f"cannot write {folder / GIT_IGNORE}: {error.strerror}. Keep this site's keys out of git yourself"
        print(printable(f"rmb-peer: warning: {warning}"), file=sys.stderr)
