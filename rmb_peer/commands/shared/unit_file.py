"""Generation of the systemd unit file for a gateway, bridge or relay."""

import re
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path

from rmb_peer.runtime.service_manager import START_S

WATCHDOG_S = 60
"""Seconds for which a service's event loop may stall before systemd's watchdog restarts the service.

The value is high enough that a brief freeze of the whole machine does not cause a restart.
"""

STOP_S = 60
"""Seconds that systemd allows for a graceful shutdown.

This is enough for a relay to disconnect its sessions with the default `--drain-s`, and to stop its Redis.
"""

_FORBIDDEN = re.compile(r"[\x00-\x08\x0a-\x1f\x7f-\x9f\ud800-\udfff]")
"""Characters that must not appear in a unit file: controls except tab, and a file name's non-UTF-8 bytes."""

_SYSTEM = """\
User={user}
StateDirectory={name}
StateDirectoryMode=0700
WorkingDirectory=%S/{name}
ProtectSystem=full
PrivateTmp=yes
PrivateDevices=yes
ProtectClock=yes
ProtectControlGroups=yes
ProtectHostname=yes
ProtectKernelLogs=yes
ProtectKernelModules=yes
ProtectKernelTunables=yes
ProtectProc=invisible
RestrictNamespaces=yes
CapabilityBoundingSet={capabilities}
AmbientCapabilities={capabilities}
"""
_OF_USER = """\
StateDirectory={name}
WorkingDirectory=%S/{name}
"""


@dataclass(frozen=True, slots=True)
class Unit:
    """The parameters of a systemd unit.

    Attributes:
        name: the unit's name without `.service`.
        purpose: a one-line description.
        words: the program and its arguments.
        user: the account that runs it; None for a user unit.
        low_ports: whether it may listen on ports below 1024.
        sees_homes: whether it needs files below /home or /root.
        writable: a directory that it writes to, and that the sandbox would make read-only.
    """

    name: str
    purpose: str
    words: Sequence[str]
    user: str | None
    low_ports: bool = False
    sees_homes: bool = False
    writable: Path | None = field(default=None, kw_only=True)

    def text(self) -> str:
        """Return the content of the unit file."""
        place = (_OF_USER if self.user is None else _SYSTEM).format(
            name=self.name, user=self.user, capabilities="CAP_NET_BIND_SERVICE" if self.low_ports else ""
        )
        if self.user is not None and not self.sees_homes:
            place += "ProtectHome=yes\n"
        if self.writable is not None:  # unlike a command line, a path setting expands no variables
            place += f"ReadWritePaths={quoted(f'-{self.writable}').replace('$$', '$')}\n"
        return f"""\
[Unit]
Description={self.purpose}
Wants=network-online.target
After=network-online.target time-sync.target
StartLimitIntervalSec=0

[Service]
Type=notify
ExecStart={" ".join(map(quoted, self.words))}
ExecReload=/bin/kill -HUP $MAINPID
Restart=always
RestartSec=5
# Exit code 2 means invalid settings, which a restart does not fix.
RestartPreventExitStatus=2
# The program extends this while its Redis loads.
TimeoutStartSec={START_S}
TimeoutStopSec={STOP_S}
WatchdogSec={WATCHDOG_S}
# The program stops its embedded Redis, after everything else.
KillMode=mixed
LimitNOFILE=524288
UMask=0077
{place}\
NoNewPrivileges=yes
LockPersonality=yes
RestrictRealtime=yes
RestrictSUIDSGID=yes
RestrictAddressFamilies=AF_UNIX AF_INET AF_INET6 AF_NETLINK
SystemCallArchitectures=native
SystemCallFilter=@system-service
SystemCallErrorNumber=EPERM

[Install]
WantedBy={"default.target" if self.user is None else "multi-user.target"}
"""


def check_word(word: str) -> None:
    """Reject text that could inject a line into a unit file, or that systemd cannot read.

    Raises:
        ValueError: `word` contains a control character or invalid UTF-8.
    """
    if _FORBIDDEN.search(word):
        raise ValueError(f"{word!r} cannot be used in a unit: expected UTF-8 text without control characters")


def quoted(word: str) -> str:
    """Escape `%`, `$`, quotes and backslashes in an ExecStart argument, and quote it if needed (systemd.service(5)).

    Raises:
        ValueError: see `check_word`.
    """
    check_word(word)
    text = word.replace("\\", "\\\\").replace('"', '\\"').replace("%", "%%").replace("$", "$$")
    return text if text and not any(char in " \t'\";" for char in word) else f'"{text}"'
