"""NATS errors as the server and nats.py word them."""

import pytest
from nats.js.errors import ServiceUnavailableError

from rmb_peer.runtime.nats_causes import NatsCause, nats_cause


@pytest.mark.parametrize(
    ("error", "cause"),
    [
        (ServiceUnavailableError(code=503, description="maximum bytes exceeded"), NatsCause.STREAM_FULL),
        ("stream A: insufficient resources", NatsCause.STORAGE_FULL),
        ('nats: Permissions Violation for Publish to "a"', NatsCause.DENIED),
        ("Message Size Exceeds MaxBytes", NatsCause.PULL_TOO_SMALL),
        ("Batch Completed", NatsCause.PULL_COMPLETE),
        ("maximum messages exceeded", NatsCause.TOO_MANY_MESSAGES),
        ("no message found", NatsCause.OTHER),
    ],
)
def test_causes(error, cause):
    assert nats_cause(error) is cause
