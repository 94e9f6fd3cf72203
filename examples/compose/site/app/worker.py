"""A worker for the command `upper`, with the loop of docs/guides/write-a-worker.md: RMB_REDIS=URL python worker.py."""

import functools
import json
import os
import signal
import sys
import threading
import time
import uuid

import redis

LEASE = f"rmb:lease:{uuid.uuid4()}:1:upper"
LEASE_SECONDS = 30  # longer than any job, so the lease needs no renewal

if not os.environ.get("RMB_REDIS"):
    sys.exit("set RMB_REDIS to the URL from `rmb-peer app add`")
gateway = redis.Redis.from_url(os.environ["RMB_REDIS"], decode_responses=True, socket_timeout=10)
stopping = threading.Event()


@functools.cache
def load_script() -> str:
    """Load the gateway's worker script, and return its digest."""
    if script := gateway.get("rmb:worker-script"):
        return str(gateway.script_load(str(script)))
    raise redis.RedisError("waiting for the gateway")


def step(name: str, *arguments: str) -> str:
    """Run a step of the script, and repeat it after any error."""
    while True:
        try:
            return str(gateway.evalsha(load_script(), 1, LEASE, name, *arguments))
        except redis.RedisError as error:
            print(error, file=sys.stderr)
        load_script.cache_clear()
        gateway.connection_pool.disconnect()  # the primary may have changed
        if stopping.is_set() and name != "finish":
            return ""
        time.sleep(1)


def respond(entry: str) -> str:
    """Return the response to a request."""
    address = {}
    try:
        request = json.loads(entry)
        address = {"ref": request["ref"], "dst": request["src"]}
        if isinstance(text := request.get("json"), str):
            return json.dumps(address | {"json": text.upper()})
        return json.dumps(address | {"err": {"code": 400, "message": "send a JSON string"}})
    except Exception as error:  # noqa: BLE001 - a failed job must not end the worker
        return json.dumps(address | {"err": {"code": 500, "message": repr(error)}})


signal.signal(signal.SIGTERM, lambda *_: stopping.set())
while not stopping.is_set():
    entry = step("next", str(LEASE_SECONDS))
    if not entry:
        try:
            gateway.brpoplpush("msgbus.upper", LEASE, 2)
        except redis.RedisError:
            time.sleep(1)  # the next step reports an error that lasts
        entry = step("next", str(LEASE_SECONDS))
    if entry:
        step("finish", entry, respond(entry))
