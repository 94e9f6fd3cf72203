"""Finds the shell lines that the fork server can run."""

import re
import shlex
import sys

from tests.support.command_lines import MODULES
from tests.support.forks import PROGRAMS

FORKED = {name: package for name, main in MODULES.items() if (package := main.removesuffix(".cli")) in PROGRAMS}
"""The module of each program that the fork server runs."""

_NEEDS_NO_SHELL = re.compile(r"""([\w@%+=:,./ -]|'[^']*'|"[^"$`\\]*")+""")


def forked(line):
    """Return the words with which the fork server can run a line, or None."""
    program, _, arguments = line.partition(" ")
    if program in FORKED and _NEEDS_NO_SHELL.fullmatch(line):
        return sys.executable, "-m", FORKED[program], *shlex.split(arguments)
    return None
