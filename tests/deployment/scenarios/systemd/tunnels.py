"""The unit of `rmb-peer tunnels` at the tutorial's two sites: ghent forwards a port through lisbon to its own proxy."""

from tests.deployment.guest import Shell
from tests.deployment.scenarios.systemd.common import admin, shown, wait

SERVE = '[[serve]]\ncommand = "web"\ntcp = "127.0.0.1:7000"\nallow = ["ghent"]'
PROGRAM = '[[serve]]\ncommand = "who"\nprogram = ["id", "-un"]\nallow = ["ghent"]'
FORWARD = '[[forward]]\nlisten = 2222\nsite = "lisbon"\ncommand = "web"'
UNITS = ("rmb-tunnels", "rmb-ghent-tunnels")


def _add(guest: Shell, site: str, table: str) -> None:
    admin(guest, f"cd {site}; echo '\n{table}' >> rmb-gateway/gateway.toml")


def install_the_tunnels(guest: Shell) -> None:
    _add(guest, "lisbon", SERVE)
    _add(guest, "ghent", FORWARD)
    admin(guest, "cd lisbon; sudo rmb-peer service install tunnels")
    admin(guest, f"cd ghent; sudo rmb-peer service install tunnels --name {UNITS[1]}")
    assert "ghent.service" in shown(guest, UNITS[1], "After")


def add_a_table_by_reload(guest: Shell) -> None:
    """The unit's reload also reaches the gateway, which applies the table's `allow`."""
    pid = shown(guest, UNITS[0], "MainPID")
    _add(guest, "lisbon", PROGRAM)
    guest.run(f"systemctl reload {UNITS[0]}")
    use_the_tunnels(guest)
    assert shown(guest, UNITS[0], "MainPID") == pid


def use_the_tunnels(guest: Shell) -> None:
    for unit in UNITS:
        wait(guest, f"systemctl is-active {unit}")
    admin(guest, "cd ghent; rmb-peer call lisbon who '' --timeout 300", "admin")
    admin(guest, "curl -si localhost:2222/nowhere/greet/", "404", "X-Rmb-Error")
    admin(guest, "cd lisbon; rmb-peer status --check")
