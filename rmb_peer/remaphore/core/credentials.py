"""A parser for NATS credentials files: a user JWT and an nkey seed in armoured blocks (spec remaphore 17).

The client library's parser is not used, because it loops forever on a file without these blocks.
"""

import re
from dataclasses import dataclass, field

CREDENTIALS_BYTES_MAX = 1024 * 1024
"""Maximum accepted size of a NATS credentials file. Even a JWT with many permissions has only a few kilobytes."""

_BLOCK = r"-----BEGIN {0}-----\s+(\S+)\s+-{{3,}}END {0}-{{3,}}"
_JWT = re.compile(_BLOCK.format("NATS USER JWT"))
_SEED = re.compile(_BLOCK.format("USER NKEY SEED"))


class BadCredentials(ValueError):
    """A NATS credentials file is invalid. The message never quotes the file."""


@dataclass(frozen=True, slots=True)
class Credentials:
    """The login data from a NATS credentials file: the user's JWT and private key (nkey seed).

    A NATS server that uses JWT authentication (operator mode) requires both.
    """

    jwt: str
    seed: str = field(repr=False)


def parse(raw: bytes) -> Credentials:
    """Extract the user's JWT and private key (nkey seed) from the content of a NATS credentials file.

    Raises:
        BadCredentials: the file lacks either of them, or is too large.
    """
    if len(raw) > CREDENTIALS_BYTES_MAX:
        raise BadCredentials(f"larger than {CREDENTIALS_BYTES_MAX} bytes")
    text = raw.decode("utf-8", "replace")
    jwt = _JWT.search(text)
    seed = _SEED.search(text)
    if jwt is None:
        raise BadCredentials("no block `NATS USER JWT`")
    if seed is None:
        raise BadCredentials("no block `USER NKEY SEED`")
    return Credentials(jwt.group(1), seed.group(1))
