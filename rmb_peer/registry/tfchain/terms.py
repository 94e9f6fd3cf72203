"""The link and hash with which an account accepts the network's terms and conditions. No I/O.

The chain does not verify them (spec tfchain 6), so only the user knows which document was accepted.
"""

import re
from dataclasses import dataclass

from rmb_peer.protocol.errors import BadRequest

LINK_CHARS_MAX = 2048
DIGEST_CHARS_MAX = 50
"""Maximum characters in the link to the terms and conditions, and in their hash.

The chain cannot decode longer values (spec tfchain 2, 3).
"""

_LINK = re.compile(r"[A-Za-z0-9\-._~:/?#\[\]@!$&'()*+,;=]+")
_DIGEST = re.compile(r"[A-Za-z0-9\-_]+")


@dataclass(frozen=True, slots=True)
class Terms:
    """A reference to the terms and conditions that an account accepts.

    Attributes:
        link: the document's URL.
        digest: its hash, as computed by the user.
    """

    link: str
    digest: str

    def check(self) -> "Terms":
        """Validate that the chain can store the link and the hash, and return `self`.

        Raises:
            BadRequest: one of them is too long or has invalid characters.
        """
        if not _LINK.fullmatch(self.link) or len(self.link) > LINK_CHARS_MAX:
            raise BadRequest(f"the link to the terms must be a URL of at most {LINK_CHARS_MAX} characters, without %")
        if not _DIGEST.fullmatch(self.digest) or len(self.digest) > DIGEST_CHARS_MAX:
            raise BadRequest(
                f"the hash of the terms must have at most {DIGEST_CHARS_MAX} letters, digits, - or _ (md5sum gives 32)"
            )
        return self
