"""The Go example as a service at lisbon, once as the site's user and once as another. It reads only `RMB_REDIS`."""

from tests.deployment.guest import Shell
from tests.deployment.host import REPOSITORY, host, missing_programs
from tests.deployment.lab import Lab, Skipped
from tests.deployment.scenarios.systemd.common import admin, shown, wait
from tests.deployment.scenarios.systemd.tutorial import LISBON, LISBON_REDIS

INSTALL_OTHER = f"cd /srv; sudo rmb-peer service install worker --name other --user orders {LISBON} -- /opt/worker"
VARIABLES = "/etc/systemd/system/other.rmb.env"


def build(lab: Lab) -> None:
    if missing_programs("go"):
        raise Skipped("install Go, which builds the worker")
    words = ("go", "build", "-trimpath", "-o", lab.opt / "worker", "./worker")
    host("env", "CGO_ENABLED=0", *words, cwd=REPOSITORY / "examples/go")


def _responds(guest: Shell, unit: str) -> None:
    """Call the command, which no other worker serves at this time."""
    call = f"""rmb-peer call lisbon upper '{{"id": "for-{unit}", "text": "hello"}}' --timeout 300 {LISBON}"""
    admin(guest, call, "HELLO")
    wait(guest, f"journalctl -qb -u {unit} | grep 'job for-{unit}'")


def install_as_the_same_user(guest: Shell) -> None:
    admin(guest, "cd lisbon; sudo rmb-peer service install worker --name own -- /opt/worker")
    assert "RMB_REDIS=unix://" in shown(guest, "own", "Environment")
    _responds(guest, "own")
    guest.run("systemctl disable --now own")


def install_as_another_user(guest: Shell) -> None:
    """A second installation keeps the login, whose password no ordinary user can read."""
    guest.run("useradd --system orders")
    admin(guest, INSTALL_OTHER, VARIABLES)
    first = guest.run(f"cat {VARIABLES}")
    admin(guest, INSTALL_OTHER)
    assert guest.run(f"cat {VARIABLES}") == first and "app-other.service:" in first
    assert guest.run(f"stat -c '%a %U' {VARIABLES}") == "600 root\n"
    assert "app-other" not in admin(guest, "systemctl show other; systemctl cat other")
    _responds(guest, "other")


def use_and_remove_the_workers(guest: Shell) -> None:
    """The login works after the reboot, and ends with its service."""
    _responds(guest, "other")
    assert "other.service" in guest.run(f"{LISBON_REDIS} hkeys rmb:apps")
    admin(guest, "sudo rmb-peer service remove worker --name other")
    assert "other.service" not in guest.run(f"{LISBON_REDIS} hkeys rmb:apps; {LISBON_REDIS} acl users")
    guest.run(f"test ! -e {VARIABLES}; rm /etc/systemd/system/own.service")
