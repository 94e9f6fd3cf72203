"""The values of the gauge `relay_tls_certificate_state`."""

from enum import IntEnum


class Expiry(IntEnum):
    """How close a certificate is to its end."""

    FAR = 0
    NEAR = 1
    PAST = 2
