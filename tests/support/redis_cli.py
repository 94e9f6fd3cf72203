"""A stand-in for `redis-cli [-h HOST] [-p PORT] [-s SOCKET] [-u URL] [COMMAND ARGS...]`, for machines without one.

Without a command it reads them from standard input, one on each line, words separated by blanks or in single quotes.
"""

import re
import sys
from pathlib import Path
from typing import Any

from redis import Redis

WORD = re.compile(r"'((?:\\'|[^'])*)'|(\S+)")


def words(line: str) -> list[str]:
    """The words of a line."""
    return [plain or quoted.replace("\\'", "'") for quoted, plain in WORD.findall(line)]


def main(arguments: list[str]) -> None:
    """Send commands and print the replies as redis-cli does in a pipe."""
    flags = {"-h": "127.0.0.1", "-p": "6379", "-s": "", "-u": ""}
    while arguments and arguments[0] in flags:
        flags[arguments[0]], arguments = arguments[1], arguments[2:]
    url = flags["-u"] or (flags["-s"] and f"unix://{Path(flags['-s']).absolute()}")
    url = url or f"redis://{flags['-h']}:{flags['-p']}"
    client: Any = Redis.from_url(url, socket_timeout=None, single_connection_client=True)
    commands = [arguments] if arguments else [words(line) for line in sys.stdin]
    connection = client.connection  # below the client's own parsing, which EXEC alone would confuse
    for command in commands:
        connection.send_command(*command)
        reply = connection.read_response()
        for value in reply if isinstance(reply, list | tuple) else [reply]:
            print("" if value is None else value.decode() if isinstance(value, bytes) else value)


if __name__ == "__main__":
    main(sys.argv[1:])
