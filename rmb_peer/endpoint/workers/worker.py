"""The worker process: `python -m rmb_peer.endpoint.workers.worker`, started by `pool` with a socket as stdin.

The first frame holds the keys. The worker then reads jobs and writes results until the socket closes. It imports as
little as possible, reads no settings, and writes nothing else.
"""

import os
import signal
import socket
import sys
from collections.abc import Callable

from rmb_peer.endpoint.workers.frames import EXIT_NOISE, BrokenPipeData, FrameReader, encode
from rmb_peer.endpoint.workers.jobs import KEYS, READY, Job, UnknownJob, carry_out, decode_keys
from rmb_peer.endpoint.workers.stage import BATCH_JOBS
from rmb_peer.protocol.identity import Identity

NAME = b"rmb-peer-crypto"
"""The process name shown by `ps` and `top`; Linux keeps at most 15 bytes."""

READ_BYTES = 256 * 1024
"""Maximum bytes per read from the pipe; more than a typical batch of jobs."""

# prctl(2), Linux
_PR_SET_PDEATHSIG = 1
_PR_SET_NAME = 15


def serve(read: Callable[[int], bytes], write: Callable[[bytes], object]) -> None:
    """Run a worker process: read the twin's secret keys, then execute encryption and decryption jobs until input ends.

    Args:
        read: returns up to the given number of bytes from the gateway; empty at end of input.
        write: writes all the given bytes, the jobs' results, to the gateway.

    Raises:
        BrokenPipeData: the input is not a valid frame.
        UnknownJob: a frame is not a valid job.
    """
    reader = FrameReader()
    identity: Identity | None = None
    while data := read(READ_BYTES):
        results: list[bytes] = []
        for number, kind, body in reader.feed(data):
            if identity is None:
                if kind != KEYS:
                    raise UnknownJob("a job before the keys")
                identity = Identity.from_mini(*decode_keys(body), os.urandom)
                results.append(encode(number, READY, b""))
            else:
                results.append(encode(number, *carry_out(identity, Job(kind, body))))
            if len(results) == BATCH_JOBS:
                write(b"".join(results))
                results.clear()
        if results:
            write(b"".join(results))


def main() -> int:
    """Run the worker on the socket that is its standard input, and return the exit code."""
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.SIG_IGN)  # the gateway still needs its workers during shutdown
    _prepare()
    pipe = socket.socket(fileno=0)
    try:
        serve(pipe.recv, pipe.sendall)
    except (BrokenPipeData, UnknownJob):
        return EXIT_NOISE  # the gateway logs this
    except OSError:
        return 0  # the gateway has exited
    finally:
        pipe.close()
    return 0


def _prepare() -> None:
    """Set the process name and a parent-death signal on Linux. Elsewhere the worker exits when its pipe closes."""
    if sys.platform == "linux":
        import ctypes

        prctl = ctypes.CDLL(None, use_errno=True).prctl
        prctl(_PR_SET_NAME, NAME, 0, 0, 0)
        prctl(_PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0)


if __name__ == "__main__":
    sys.exit(main())
