"""Example client commands for a running network. Each call has a new reply list, so none gets another's response.

The tests run each of them.
"""

import base64
import json
import shlex
import sys
from urllib.parse import urlsplit

from rmb_peer.runtime.processes.interpreter import PACKAGES, PYTHON

PAYLOAD = b"hello"
LIFETIME_S = 30
WAIT_S = LIFETIME_S + 10
"""Longer than the lifetime, so that the gateway's error arrives and no response stays behind."""
_NEW_LIST = "ret=answers.$$.$RANDOM"
PYTHON_COMMAND = shlex.quote(sys.executable) if sys.path[0] == PACKAGES else shlex.join(PYTHON)
"""The shell command that starts Python in the demo's examples.

It normally includes `-P`, which keeps the working directory off the module path. The flag is omitted if this package is
imported from the working directory.
"""


def examples(redis_url: str, twin: int | str, command: str) -> dict[str, str]:
    """Return shell commands that call a service, keyed by the tool that each one uses.

    Args:
        redis_url: `redis://host:port` of the calling side.
        twin: the destination's id or name.
        command: the command to call.
    """
    parts = urlsplit(redis_url)
    host = str(parts.hostname)
    port = int(parts.port or 6379)
    return {
        "rmb-peer": f"{PYTHON_COMMAND} -m rmb_peer call {twin} {command} {PAYLOAD.decode()} --redis {redis_url}",
        "redis-cli": _redis_cli(host, port, twin, command),
        "python": _python(host, port, twin, command),
        "bash": _bash(host, port, twin, command),
    }


def _request(twin: int | str, command: str, reply_list: str) -> dict[str, object]:
    return {
        "ver": 1, "cmd": command, "exp": LIFETIME_S, "dat": base64.b64encode(PAYLOAD).decode(), "dst": [twin],
        "ret": reply_list, "now": 0,
    }  # fmt: skip


def _redis_cli(host: str, port: int, twin: int | str, command: str) -> str:
    fields = {"cmd": command, "dst": twin, "json": PAYLOAD.decode(), "ret": "'$ret'", "exp": LIFETIME_S}
    cli = f"redis-cli -h {host} -p {port}"
    return f"{_NEW_LIST}\n{cli} LPUSH msgbus.system.local '{json.dumps(fields)}'\n{cli} BRPOP $ret {WAIT_S}"


def _python(host: str, port: int, twin: int | str, command: str) -> str:
    request = _request(twin, command, "answers.")
    return f"""{PYTHON_COMMAND} - <<'END'
import base64, json, uuid, redis
r = redis.Redis("{host}", {port}, socket_timeout={2 * WAIT_S})
request = {json.dumps(request)}
request["ret"] += uuid.uuid4().hex
r.lpush("msgbus.system.local", json.dumps(request))
_, answer = r.brpop(request["ret"], {WAIT_S})
print(base64.b64decode(json.loads(answer)["dat"]).decode())
END"""


def _bash(host: str, port: int, twin: int | str, command: str) -> str:
    request = json.dumps(_request(twin, command, "'$ret'")).replace('"', r"\"")  # quoted for Redis' inline form
    return rf"""{_NEW_LIST}; exec 3<>/dev/tcp/{host}/{port}
printf '%s\r\n' 'LPUSH msgbus.system.local "{request}"' "BRPOP $ret {WAIT_S}" >&3
head -n 6 <&3 | tail -n 1 | sed 's/.*"dat":"\([^"]*\)".*/\1/' | base64 -d; echo; exec 3>&-"""
