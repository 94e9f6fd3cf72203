"""Applies changed rate limits, admission settings and certificates when the relay's configuration is reloaded.

Related settings are applied together. For example, switching to an allow list before loading the list would disconnect
every client.
"""

import asyncio
from typing import TYPE_CHECKING

from relay.delivery.sessions import Sessions
from relay.entrance.certificates import Certificates
from relay.limits.occupancy import Occupancy
from relay.limits.twin_rates import Rates, TwinRates
from relay.settings.config import RelayConfig
from relay.settings.watched_files import WatchedFiles
from relay.signin.admission import Admission, AdmissionFileBad, AdmissionRule, read_admission
from relay.start_failed import StartFailed
from rmb_peer.runtime.configuration.reloads import Reloads

if TYPE_CHECKING:
    from relay.http.server import PublicServer

ADMISSION = tuple(
    f"limits.{name}" for name in ("admission", "admit", "admit_file", "ticket_file", "admit_accounts", "id_recovery")
)
RATES = tuple(f"limits.{name}" for name in ("rate_messages", "rate_bytes", "slow_s_max"))


def admit_again(server: "PublicServer", reloads: Reloads[RelayConfig]) -> None:
    """Reload the rules for which twins may connect, and make the server enforce them.

    This rereads the configured allow list file and the file of ticket hashes.

    Raises:
        AdmissionFileBad: a file cannot be used.
    """
    _admit(server, reloads.config)


def reload_limits(
    reloads: Reloads[RelayConfig],
    *,
    rates: TwinRates,
    sessions: Sessions,
    occupancy: Occupancy[str],
    server: "PublicServer",
    certificates: Certificates | None,
) -> None:
    """Register the callbacks that apply changed limits, admission lists and certificates on a reload."""
    reloads.on_changes(RATES, lambda config: rates.change(rates_of(config)))
    reloads.on_change("limits.sessions_per_twin", sessions.limit_per_twin)
    reloads.on_change("limits.connections_per_address", lambda most: setattr(occupancy, "most", most))
    reloads.on_changes(ADMISSION, lambda config: _admit(server, config))
    limits = reloads.config.limits
    if limits.admit_file or limits.ticket_file:
        reloads.on_reload("admission lists", lambda: admit_again(server, reloads))
    if certificates is not None:
        reloads.on_reload("certificate", certificates.reload)


def watched_files(
    reloads: Reloads[RelayConfig], server: "PublicServer", certificates: Certificates | None
) -> list[WatchedFiles]:
    """Return the watchers that apply changed admission lists and certificates without a reload."""
    limits = reloads.config.limits
    loop = asyncio.get_running_loop()

    def read_again() -> None:
        loop.call_soon_threadsafe(server.admit, admission_of(reloads.config))

    lists = [path for path in (limits.admit_file, limits.ticket_file) if path is not None]
    watched = [WatchedFiles("admission lists", lists, read_again)] if lists else []
    if certificates is not None:
        watched.append(WatchedFiles("certificate", certificates.files, certificates.reload))
    return watched


def admission_rule(config: RelayConfig, *, gives_ids: bool) -> AdmissionRule:
    """Return the admission rule that the relay starts with, or raise `StartFailed`."""
    try:
        admission = admission_of(config)
    except AdmissionFileBad as error:
        raise StartFailed(str(error)) from None
    return AdmissionRule(admission, covers_all=config.limits.admission_scope == "all", gives_ids=gives_ids)


def rates_of(config: RelayConfig) -> Rates:
    """Return the configured per-twin rate limits."""
    limits = config.limits
    return Rates(limits.rate_messages, limits.rate_bytes, limits.slow_s_max)


def admission_of(config: RelayConfig) -> Admission:
    """Return the configured rule for which twins may connect, reading its files of allowed twins and ticket hashes.

    Raises:
        AdmissionFileBad: a file cannot be used.
    """
    limits = config.limits
    return read_admission(
        limits.admission, limits.admit, limits.admit_file, limits.ticket_file,
        accounts=limits.admit_accounts, id_recovery=limits.id_recovery,
    )  # fmt: skip


def _admit(server: "PublicServer", config: RelayConfig) -> None:
    server.admit(admission_of(config))
