"""Runs `rmb-peer` with a longer standby lease in Redis, which a stall of a loaded machine does not end.

python -m tests.support.long_lease SECONDS ARGUMENT...
"""

import asyncio
import sys
from functools import partialmethod

from rmb_peer.cli import main
from rmb_peer.store.fenced_lease import RedisLease
from rmb_peer.store.lease import BaseLease


async def renew_often(lease: BaseLease) -> None:
    """Renew at a fixed interval, so that a replaced process notices it soon."""
    while True:
        await asyncio.sleep(0.5)
        if not await lease.take():
            return


if __name__ == "__main__":
    longer = partialmethod(RedisLease.__init__, lease_s=float(sys.argv.pop(1)))
    RedisLease.__init__ = longer  # type: ignore[method-assign, assignment]
    BaseLease._renew = renew_often  # type: ignore[method-assign, assignment]
    sys.exit(main())
