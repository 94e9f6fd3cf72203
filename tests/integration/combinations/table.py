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


NO_PRIMARY = Rejected(
    "primary.*promote", "invite, join, rename, regroup, remove or change keys while the primary is down"
)
OWN_MEMBERS = Unaffected("remove a site that uses ordered lists")

SETUPS = (setups.one_relay, setups.two_relays, setups.primary_down, setups.px_shared, setups.removal)

# Features that restart a gateway come last, so that the first ones find a pair that has never talked.
# fmt: off
TABLE = {
    #                             one  two  primary down  px   removal
    features.call:               (OK,  OK,  OK,           OK,  OUT),
    features.stream:             (OK,  OK,  OK,           OK,  OUT),
    features.http:               (OK,  OK,  OK,           OK,  OUT),
    features.topic:              (OK,  OK,  OK,           OK,  OUT),
    features.ordered_list:       (OK,  OK,  OK,           OK,  OWN_MEMBERS),
    features.s3_bridge:          (OK,  OK,  OK,           OK,  OUT),
    features.nats_bridge:        (OK,  OK,  OK,           OK,  OUT),
    features.direct_links:       (OK,  OK,  OK,           OK,  OUT),
    features.client:             (OK,  OK,  OK,           OK,  OUT),
    features.sync_client:        (OK,  OK,  OK,           OK,  OUT),
    features.direct_client:      (OK,  OK,  OK,           OK,  OUT),
    features.doctor:             (OK,  OK,  OK,           OK,  OUT),
    features.durable_message:    (OK,  OK,  OK,           OK,  OUT),
    features.standby:            (OK,  OK,  OK,           OK,  OUT),
    features.key_rotation:       (OK,  OK,  NO_PRIMARY,   OK,  OUT),
    features.backup_and_restore: (OK,  OK,  OK,           OK,  OUT),
}
# fmt: on


def column(setup):
    """Return what each feature must do in a setup."""
    return {feature: dict(zip(SETUPS, row, strict=True))[setup] for feature, row in TABLE.items()}
