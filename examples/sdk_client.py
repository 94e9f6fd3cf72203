"""A client with the Python SDK: asks several sites at the same time and prints each answer as it comes.

    RMB_REDIS=URL python sdk_client.py SITE[,SITE...] COMMAND [JSON]

Exit code: 0 all answered, 1 some did not, 2 wrong usage.
"""

import json
import sys

from rmb_peer.sdk import Answer, Call, Outcome, StoreUnavailable, SyncClient


def show(outcome: Outcome, done: int, total: int) -> None:
    if isinstance(outcome, Answer):
        print(f"{done}/{total} twin {outcome.twin}: {outcome.json()} in {outcome.seconds * 1000:.0f} ms")
    else:
        print(f"{done}/{total} {outcome}", file=sys.stderr)


def main(arguments: list[str]) -> int:
    if len(arguments) not in (2, 3):
        print("usage: RMB_REDIS=URL python sdk_client.py SITE[,SITE...] COMMAND [JSON]", file=sys.stderr)
        return 2
    sites, command = arguments[:2]
    payload = json.loads(arguments[2]) if len(arguments) == 3 else None
    with SyncClient(wait_for_gateway=True) as client:
        calls = Call.each([int(site) if site.isdigit() else site for site in sites.split(",")], command, payload)
        endings = client.call_many(calls, timeout_s=30, progress=show)
    return 0 if all(isinstance(ending, Answer) for ending in endings) else 1


if __name__ == "__main__":
    try:
        sys.exit(main(sys.argv[1:]))
    except (StoreUnavailable, ValueError) as error:
        sys.exit(f"sdk_client.py: {error}")
