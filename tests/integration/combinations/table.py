"""Every feature in every setup, and what must happen there.

To add a setup, write its function in `setups.py`, add a column here, and copy one of the files `test_*.py`.
"""

from dataclasses import dataclass

from tests.integration.combinations import features, setups

OK = "works"
OUT = "works until the site is removed; then that site is shut out, and the others go on"


@dataclass(frozen=True)
class Rejected:
    """A command fails with an error that matches `reason`. The manual has a row that starts with `row`."""

    reason: str
    row: str


@dataclass(frozen=True)
class Unaffected:
    """The feature still works for a removed site. The manual has a row that starts with `row`."""

    row: str


@dataclass(frozen=True)
class Relayed:
    """The traffic stays on the relays. The manual has a row that starts with `row`."""

    row: str


NO_PRIMARY = Rejected(
    "primary.*promote", "invite, join, rename, regroup, remove or change keys while the primary is down"
)
OWN_MEMBERS = Unaffected("remove a site that uses ordered lists")
NO_LINKS = Relayed("direct links with a partner's site")

SETUPS = (
    setups.one_relay,
    setups.two_relays,
    setups.primary_down,
    setups.px_shared,
    setups.removal,
    setups.two_networks,
)

# Features that restart a gateway come last, so that the first ones find a pair that has never talked.
# fmt: off
TABLE = {
    #                             one  two  primary down  px   removal      two networks
    features.call:               (OK,  OK,  OK,           OK,  OUT,         OK),
    features.stream:             (OK,  OK,  OK,           OK,  OUT,         OK),
    features.http:               (OK,  OK,  OK,           OK,  OUT,         OK),
    features.tcp_connection:     (OK,  OK,  OK,           OK,  OUT,         OK),
    features.topic:              (OK,  OK,  OK,           OK,  OUT,         OK),
    features.ordered_list:       (OK,  OK,  OK,           OK,  OWN_MEMBERS, OK),
    features.s3_bridge:          (OK,  OK,  OK,           OK,  OUT,         OK),
    features.nats_bridge:        (OK,  OK,  OK,           OK,  OUT,         OK),
    features.direct_links:       (OK,  OK,  OK,           OK,  OUT,         NO_LINKS),
    features.client:             (OK,  OK,  OK,           OK,  OUT,         OK),
    features.sync_client:        (OK,  OK,  OK,           OK,  OUT,         OK),
    features.direct_client:      (OK,  OK,  OK,           OK,  OUT,         OK),
    features.doctor:             (OK,  OK,  OK,           OK,  OUT,         OK),
    features.durable_message:    (OK,  OK,  OK,           OK,  OUT,         OK),
    features.standby:            (OK,  OK,  OK,           OK,  OUT,         OK),
    features.key_rotation:       (OK,  OK,  NO_PRIMARY,   OK,  OUT,         OK),
    features.backup_and_restore: (OK,  OK,  OK,           OK,  OUT,         OK),
}
# fmt: on


def column(setup):
    """Return what each feature must do in a setup."""
    return {feature: dict(zip(SETUPS, row, strict=True))[setup] for feature, row in TABLE.items()}
