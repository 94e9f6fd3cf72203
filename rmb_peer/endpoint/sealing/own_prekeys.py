"""Rotation of an endpoint's prekeys: a new one daily, the previous one kept for another day (spec sealed 2). No I/O."""

import struct
from collections.abc import Callable, Iterable, Sequence
from typing import NamedTuple

from rmb_peer.protocol.address import Address
from rmb_peer.protocol.pb.sealed_pb2 import Prekey
from rmb_peer.protocol.sealed.prekeys import (
    KEY_BYTES,
    SUITE_X25519,
    is_future_dated,
    prekey_id,
    public_key_of,
    sign_prekey,
)
from rmb_peer.protocol.signatures import Signer

RENEW_S = 24 * 3600
"""Age in seconds at which our prekey is replaced.

The prekey is the key pair to which peers encrypt their format 2 message keys.
"""

VALID_S = 36 * 3600
"""Validity period of a prekey. After it, senders request a newer prekey before they send."""

KEPT_S = 23 * 3600
"""Seconds for which the secret key of an old prekey is kept after the next prekey is created.

A gateway creates no prekey while it is offline, so it can still decrypt queued messages when it returns. With a new
prekey every `RENEW_S`, a secret key normally lives less than two days.
"""

_STORED = struct.Struct(">Q32s32sB")


class _Secret(NamedTuple):
    from_s: int
    key: bytes
    signer: bytes
    least_format: int


_NONE = _Secret(0, b"", b"", 0)


def _is_kept(secret: _Secret, successors: Sequence[_Secret], now_s: int) -> bool:
    """Return whether the secret key of one of our prekeys must still be kept.

    `successors` are the prekeys created after this one. The secret is deleted `KEPT_S` seconds after any of them became
    valid.

    A successor with an earlier date than the secret shows that a clock was wrong. Such a successor counts only if the
    secret is dated in the future. Without this rule, starting with the clock at 1970 would delete the key for queued
    messages.
    """
    is_ahead = is_future_dated(secret.from_s, now_s)
    return all(now_s < later.from_s + KEPT_S for later in successors if is_ahead or later.from_s > secret.from_s)


class OwnPrekeys:
    """The local prekeys of an endpoint, with their secret keys and rotation.

    Attributes:
        current: the newest prekey, after the first `renew`.
        signed: `current`, serialised and signed.
    """

    def __init__(self, owner: Address, signer: Signer, least_format: int, random_bytes: Callable[[int], bytes]) -> None:
        self._owner = owner
        self._signer = signer
        self._terms = (signer.account, least_format)
        self._random_bytes = random_bytes
        self._secrets: dict[bytes, _Secret] = {}
        self.current = Prekey()
        self.signed = b""

    @property
    def last_from_s(self) -> int:
        """The Unix time from which the most recently created prekey is valid; 0 if there is none."""
        return next(reversed(self._secrets.values()), _NONE).from_s

    def secret_of(self, wanted_id: bytes) -> bytes | None:
        """Return the secret key of the prekey with this id; `None` if it is unknown or deleted."""
        secret = self._secrets.get(wanted_id)
        return None if secret is None else secret.key

    def stored(self) -> bytes:
        """Serialise all secret keys in creation order, for `restore`."""
        return b"".join(_STORED.pack(*secret) for secret in self._secrets.values())

    def restore(self, stored: bytes) -> None:
        """Load the secret keys of our prekeys from bytes that the method `stored` returned.

        Data of an invalid length is ignored.
        """
        if len(stored) % _STORED.size == 0:
            self._keep(_Secret(*fields) for fields in _STORED.iter_unpack(stored))

    def renew(self, now_s: int, published: Prekey | None = None) -> None:
        """Create a new prekey (the daily key pair for format 2) if the current prekey is due for replacement, and
        delete expired prekeys.

        Args:
            now_s: Unix seconds.
            published: the prekey in our registry record. If its secret key is lost, a new prekey with a later date is
                created.
        """
        secrets = list(self._secrets.values())
        least_s = 0
        if published and prekey_id(published.key) not in self._secrets and not is_future_dated(published.from_s, now_s):
            least_s = published.from_s + 1
        last = secrets[-1] if secrets and not is_future_dated(secrets[-1].from_s, now_s) else _NONE
        if now_s >= last.from_s + RENEW_S or last.from_s < least_s or (last.signer, last.least_format) != self._terms:
            last = _Secret(max(now_s, least_s, last.from_s + 1), self._random_bytes(KEY_BYTES), *self._terms)
            secrets.append(last)
        kept = [secret for at, secret in enumerate(secrets, 1) if _is_kept(secret, secrets[at:], now_s)]
        if kept != list(self._secrets.values()):
            self._keep(kept)
        if self.secret_of(prekey_id(self.current.key)) == last.key:
            return
        self.current = Prekey(
            suite=SUITE_X25519,
            key=public_key_of(last.key),
            from_s=last.from_s,
            until_s=last.from_s + VALID_S,
            least_format=last.least_format,
            signer=last.signer,
        )
        self.signed = sign_prekey(self.current, self._owner, self._signer)

    def _keep(self, secrets: Iterable[_Secret]) -> None:
        self._secrets = {prekey_id(public_key_of(secret.key)): secret for secret in secrets}
