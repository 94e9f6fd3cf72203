"""Attempts to join, and the message and exit code of each way in which they fail."""

import asyncio
import random
import ssl
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import TypeVar

from rmb_peer.commands.joining.directory import SiteDirectory
from rmb_peer.commands.joining.enrolment import Enrolment, enrol
from rmb_peer.commands.joining.network import NoMember, enrol_in_network
from rmb_peer.commands.joining.store_check import check_store
from rmb_peer.commands.shared.command_line import EXIT_FAILED, EXIT_TIMEOUT, EXIT_USAGE
from rmb_peer.commands.shared.relay_facts import ask_relay
from rmb_peer.protocol.backoff import Backoff
from rmb_peer.protocol.errors import BadRequest, LocalError, OtherError
from rmb_peer.protocol.invitation import Invitation
from rmb_peer.protocol.names import relay_of_url
from rmb_peer.registry.errors import NameTaken, NotAdmitted, RateLimited, RegistryRefused, RegistryUnavailable
from rmb_peer.registry.network.referrals import successors
from rmb_peer.registry.network.relay_entries import InvitationEnded, present_pin
from rmb_peer.runtime.display.printable import printable
from rmb_peer.runtime.network.relay_trust import PinMismatch, is_untrusted
from rmb_peer.sdk.errors import RelayUnavailable

RETRY_S = (0.5, 15.0)
"""The first and the longest backoff between two attempts, in seconds. It is added to what the relay asks for."""

T = TypeVar("T")

_CA_ADVICE = "If the relay has a private CA, run join again with --ca-file or SSL_CERT_FILE; the site keeps that CA"


class JoinFailed(Exception):
    """A site could not join. `code` is the exit code; `EXIT_TIMEOUT` means that a later attempt may succeed.

    `retry_after_s` is set if a relay has asked the site to wait.
    """

    def __init__(self, text: str, code: int, retry_after_s: int | None = None) -> None:
        super().__init__(text)
        self.code = code
        self.retry_after_s = retry_after_s


def retrying(attempt: Callable[[], T], wait_s: float, report: Callable[[str], None], *, only_if_asked: bool) -> T:
    """Repeat an attempt for up to `wait_s` while a later one may succeed, and report the reason for each retry."""
    backoff = Backoff(*RETRY_S, random.random)
    until_s = time.monotonic() + wait_s
    while True:
        try:
            return attempt()
        except JoinFailed as error:
            left_s = until_s - time.monotonic()
            if error.code != EXIT_TIMEOUT or left_s <= 0 or (only_if_asked and error.retry_after_s is None):
                raise
            report(str(error))
            time.sleep(min(left_s, (error.retry_after_s or 0) + backoff.next_s()))


def accept_at_any(
    invitation: Invitation, site_for: Callable[[Invitation], SiteDirectory], name: str | None, *, take_over: bool
) -> tuple[SiteDirectory, Enrolment]:
    """Like `accept`, at the invitation's relays in turn. Raises the errors of `site_for`, or `JoinFailed`."""
    failures: list[JoinFailed] = []
    choices = invitation.choices()
    for choice in choices:  # a referral extends the list
        site = site_for(choice)
        try:
            with explained(site.file.parent):
                return site, accept(site, choice, name, take_over=take_over)
        except JoinFailed as error:
            if error.code == EXIT_USAGE:
                raise
            try:
                with site.trust().applied():
                    choices += (referred := asyncio.run(successors(choice, choices)))
            except InvitationEnded as ended:
                site = site_for(ended.for_members)
                return site, _accept_as_member(site, ended, name, take_over=take_over)
            if not referred:
                failures.append(error)
    is_rejected = any(isinstance(one.__context__, NotAdmitted | RegistryRefused) for one in failures)
    may_pass = not is_rejected and any(one.code == EXIT_TIMEOUT for one in failures)
    text = ". At the next relay: ".join(dict.fromkeys(map(str, failures)))
    asked_s = min((one.retry_after_s for one in failures if one.retry_after_s is not None), default=None)
    raise JoinFailed(text, EXIT_TIMEOUT if may_pass else EXIT_FAILED, asked_s)


def accept(site: SiteDirectory, invitation: Invitation, name: str | None, *, take_over: bool = False) -> Enrolment:
    """Join the relay or network, and save the site's files. Raises the errors of `check_store` and `enrol`."""
    asyncio.run(_settle_pin(site, invitation))
    with site.trust().applied():
        warnings = asyncio.run(check_store(site, take_over))
        joined = asyncio.run((enrol_in_network if invitation.network_key else enrol)(site, invitation, name))
    return replace(joined, store_warnings=tuple(warnings.items()))


def _accept_as_member(site: SiteDirectory, ended: InvitationEnded, name: str | None, *, take_over: bool) -> Enrolment:
    """Use an invitation that has ended as the network's address, or raise `JoinFailed`."""
    with explained(site.file.parent):
        try:
            return accept(site, ended.for_members, name, take_over=take_over)
        except (NoMember, NotAdmitted):
            raise ended from None


async def _settle_pin(site: SiteDirectory, invitation: Invitation) -> None:
    """Choose the pin of a relay whose certificate does not fit the invitation, which may be older than a change."""
    if not await _is_rejected(site):
        return
    with site.trust().applied():
        pin = await present_pin(invitation)
    site.pin_relay([pin] if pin else [])
    if not pin and site.before is not None and await _is_rejected(site):  # it may have been pinned by hand
        site.pin_relay(site.before.trust().pins_of(relay_of_url(site.relay)))
        if await _is_rejected(site):
            site.pin_relay([])


async def _is_rejected(site: SiteDirectory) -> bool:
    if site.relay.startswith("wss:"):
        try:
            with site.trust().applied():
                await ask_relay(site.relay)
        except RegistryUnavailable as error:
            return is_untrusted(error)
    return False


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
        reason = printable(error.detail if isinstance(error, OtherError) else str(error))
        code = EXIT_FAILED
        cause = error.__cause__ if isinstance(error, RelayUnavailable) else error
        if isinstance(error.__cause__, ssl.SSLCertVerificationError):
            reason += "" if isinstance(error.__cause__, PinMismatch) else f". {_CA_ADVICE}"
        elif isinstance(cause, NameTaken):
            code = EXIT_USAGE
        elif isinstance(cause, RateLimited):
            raise JoinFailed(reason, EXIT_TIMEOUT, cause.retry_after_s) from None
        elif isinstance(cause, RegistryUnavailable) and not isinstance(cause, NotAdmitted):
            reason = f"the relay does not respond: {reason.rstrip('.')}. Try again later"
            code = EXIT_TIMEOUT
        raise JoinFailed(reason, code) from None
