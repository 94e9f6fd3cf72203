"""One attempt to join, and the message and exit code of each way in which it fails."""

import asyncio
import ssl
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

from rmb_peer.commands.joining.directory import SiteDirectory
from rmb_peer.commands.joining.enrolment import Enrolment, enrol
from rmb_peer.commands.joining.network import enrol_in_network
from rmb_peer.commands.joining.store_check import check_store
from rmb_peer.commands.shared.command_line import EXIT_FAILED, EXIT_TIMEOUT, EXIT_USAGE
from rmb_peer.commands.shared.payload_text import printable
from rmb_peer.protocol.errors import BadRequest, LocalError, OtherError
from rmb_peer.protocol.invitation import Invitation
from rmb_peer.registry.errors import NotAdmitted, RateLimited, RegistryUnavailable
from rmb_peer.runtime.relay_trust import PinMismatch
from rmb_peer.sdk.errors import RelayUnavailable

_CA_ADVICE = "If the relay has a private CA, run join again with SSL_CERT_FILE=ca.pem; the site keeps that CA"


class JoinFailed(Exception):
    """A site could not join. `code` is the exit code; `EXIT_TIMEOUT` means that a later attempt may succeed."""

    def __init__(self, text: str, code: int) -> None:
        super().__init__(text)
        self.code = code


def accept(site: SiteDirectory, invitation: Invitation, name: str | None, *, take_over: bool = False) -> Enrolment:
    """Join the relay or network, and save the site's files. Raises the errors of `check_store` and `enrol`."""
    with site.config.trust().applied():
        warnings = asyncio.run(check_store(site, take_over))
        joined = asyncio.run((enrol_in_network if invitation.network_key else enrol)(site, invitation, name))
    return replace(joined, store_warnings=tuple(warnings.items()))


@contextmanager
def explained(folder: Path) -> Iterator[None]:
    """Turn the errors of joining with the site directory `folder` into `JoinFailed`."""
    try:
        yield
    except BadRequest as error:
        raise JoinFailed(printable(str(error)), EXIT_USAGE) from None
    except OSError as error:
        raise JoinFailed(f"cannot write {error.filename or folder}: {error.strerror}", EXIT_FAILED) from None
    except (LocalError, RelayUnavailable) as error:
        reason, code = printable(error.detail if isinstance(error, OtherError) else str(error)), EXIT_FAILED
        if isinstance(error.__cause__, ssl.SSLCertVerificationError):
            reason += "" if isinstance(error.__cause__, PinMismatch) else f". {_CA_ADVICE}"
        elif isinstance(error, RateLimited):
            code = EXIT_TIMEOUT
        elif isinstance(error, RegistryUnavailable) and not isinstance(error, NotAdmitted):
            reason, code = f"the relay does not respond: {reason.rstrip('.')}. Try again later", EXIT_TIMEOUT
        raise JoinFailed(reason, code) from None
