"""Carries IP packets over the guest's second serial port, between the guest and a network namespace of the host.

Run `link.py OWN_ADDRESS OTHER_ADDRESS ROUTE PORT` at both ends. ROUTE is the network behind the other end. PORT is the
guest's device, or the emulator's socket.

The host also sends its time, because a guest with its own clock falls behind, and relays reject outdated messages.
"""

import fcntl
import os
import select
import socket
import struct
import subprocess
import sys
import threading
import time
from pathlib import Path

DEVICE = "link0"
TUNSETIFF, IFF_TUN, IFF_NO_PI = 0x400454CA, 0x1, 0x1000

TIME_BYTES = 8
"""The length of a frame with the time. Every packet is longer."""


def send(tunnel: int, port: int, is_host: bool) -> None:
    def write(data: bytes) -> None:
        frame = len(data).to_bytes(2) + data
        while frame:
            frame = frame[os.write(port, frame) :]

    due = 0.0
    while True:
        if is_host and time.monotonic() > due:
            due = time.monotonic() + 2
            write(time.time_ns().to_bytes(TIME_BYTES))
        if not is_host or select.select([tunnel], [], [], 1)[0]:
            write(os.read(tunnel, 65536))


def main(own: str, other: str, route: str, path: str) -> None:
    if is_host := Path(path).is_socket():
        (connection := socket.socket(socket.AF_UNIX)).connect(path)
        port = connection.detach()
    else:
        port = os.open(path, os.O_RDWR)
    tunnel = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(tunnel, TUNSETIFF, struct.pack("16sH22x", DEVICE.encode(), IFF_TUN | IFF_NO_PI))
    for command in (f"address add {own} peer {other}", "link set up mtu 16000", f"route add {route} via {other}"):
        subprocess.run(["ip", *command.split(), "dev", DEVICE], check=True)
    threading.Thread(target=send, args=(tunnel, port, is_host), daemon=True).start()
    with os.fdopen(port, "rb") as frames:
        while length := frames.read(2):
            if len(data := frames.read(int.from_bytes(length))) != TIME_BYTES:
                os.write(tunnel, data)
            elif not is_host and int.from_bytes(data) > time.time_ns() + 10**9:
                time.clock_settime_ns(time.CLOCK_REALTIME, int.from_bytes(data))


if __name__ == "__main__":
    main(*sys.argv[1:])
