"""The text of a systemd unit for a gateway, bridge or relay. Pure."""

import re
from collections.abc import Sequence
from dataclasses import dataclass

from rmb_peer.runtime.service_manager import START_S

WATCHDOG_S = 60
"""A program whose event loop stands still for so long is started again. Longer than machines stall."""

STOP_S = 60
"""Time to stop in order: longer than a relay with the default `--drain-s` needs, and its store."""

_FORBIDDEN = re.compile(r"[\x00-\x08\x0a-\x1f\x7f-\x9f\ud800-\udfff]")
"""Control characters except tab, and bytes of a file name that are not UTF-8."""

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
    """What a unit is made of.

    Attributes:
        name: without `.service`.
        purpose: one line.
        words: program and arguments.
        user: who runs it; `None` for a unit of the user's own service manager.
        low_ports: whether it may listen on ports below 1024.
        sees_homes: whether it needs files below /home or /root.
    """

    name: str
    purpose: str
    words: Sequence[str]
    user: str | None
    low_ports: bool = False
    sees_homes: bool = False

    def text(self) -> str:
        """The content of the file."""
        place = (_OF_USER if self.user is None else _SYSTEM).format(
            name=self.name, user=self.user, capabilities="CAP_NET_BIND_SERVICE" if self.low_ports else ""
        )
        if self.user is not None and not self.sees_homes:
            place += "ProtectHome=yes\n"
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
# Wrong settings stay wrong.
RestartPreventExitStatus=2
# The program extends this while its store loads.
TimeoutStartSec={START_S}
TimeoutStopSec={STOP_S}
WatchdogSec={WATCHDOG_S}
# The program stops its own store, after everything else.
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
    """Reject text that could start a new line of a unit, or that systemd cannot read.

    Raises:
        ValueError: it contains such a character.
    """
    if _FORBIDDEN.search(word):
        raise ValueError(f"{word!r} cannot be used in a unit: expected UTF-8 text without control characters")


def quoted(word: str) -> str:
    """A word of ExecStart, in which `%`, `$`, quotes and backslashes have a meaning (systemd.service(5)).

    Raises:
        ValueError: see `check_word`.
    """
    check_word(word)
    text = word.replace("\\", "\\\\").replace('"', '\\"').replace("%", "%%").replace("$", "$$")
    return text if text and not any(char in " \t'\";" for char in word) else f'"{text}"'
