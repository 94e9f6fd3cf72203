"""The program that `serve` runs for each job. Its output is the response, so it logs through its parent's."""

import json
import os
import sys
import time
from base64 import b64decode
from pathlib import Path

job = json.load(sys.stdin)
attempt = int(os.environ["RMB_ATTEMPT"])
deadline_s = int(os.environ["RMB_DEADLINE"])
began_s = time.time()
log = os.open(f"/proc/{os.getppid()}/fd/1", os.O_WRONLY)


def report_the_end():
    """`serve` kills the program, so a process in another session sees its end."""
    reader, writer = os.pipe()
    if child := os.fork():
        os.waitpid(child, 0)
        return
    os.setsid()
    if not os.fork():
        for descriptor in (0, 1, 2, writer):
            os.close(descriptor)
        os.read(reader, 1)
        os.write(log, f"stopped {job['id']}\n".encode())
    os._exit(0)


def result():
    match job["do"]:
        case "json":
            return job["value"]
        case "bytes":
            return b64decode(job["value"])
        case "empty":
            return b""
        case "value":
            return bytes(17 * 2**20)
        case "caller":
            return os.environ["RMB_SRC_NAME"]
        case "source":
            return os.environ["RMB_SRC"]
        case "deadline":
            return deadline_s
        case "file":
            path = os.environ["RMB_FILE"]
            return os.write(log, f"file {job['id']} {Path(path).read_text() if path else 'none'}\n".encode())
        case "trace":
            return os.environ.get("TRACEPARENT")
        case "signal" | "hang" | "overrun":
            return time.sleep(deadline_s - began_s if began_s < deadline_s and not job.get("one_way") else 600)
        case "retry" | "flaky" if attempt >= max(2, job["value"]):
            return attempt
    sys.exit(75)


if job["do"] == "signal":
    report_the_end()
os.write(log, f"job {job.get('id')}\n".encode())
while not os.access(job.get("until", "."), os.F_OK):
    time.sleep(0.05)
time.sleep(job.get("block", 0))
value = result()
sys.stdout.buffer.write(value if isinstance(value, bytes) else json.dumps(value).encode())
