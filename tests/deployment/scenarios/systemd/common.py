"""Commands as an operator types them, and what systemd says about a unit."""

from tests.deployment.guest import Shell
from tests.deployment.host import Failure


def admin(guest: Shell, script: str, *expected: str) -> str:
    """Run a script as the user `admin`; its output must contain each of `expected`."""
    output = guest.run(f"export XDG_RUNTIME_DIR=/run/user/$UID; {script}", user="admin")
    if missing := [text for text in expected if text not in output]:
        raise Failure(f"{missing} is not in the output of: {script}\n{output}")
    return output


def rejected(guest: Shell, script: str, *expected: str) -> None:
    admin(guest, f"if {{ {script}; }} 2>&1; then exit 1; fi", *expected)


def shown(guest: Shell, unit: str, name: str) -> str:
    return guest.run(f"systemctl show --value -p {name} {unit}").strip()


def wait(guest: Shell, condition: str) -> None:
    """Poll in one shell, since starting programs is what an emulator does slowest."""
    guest.run(f"until {condition}; do sleep 5; done")


def connected(guest: Shell, *gateways: str) -> None:
    for unit in gateways:
        wait(guest, f"[[ $(systemctl show -p StatusText {unit}) = *'connected to a relay'* ]]")


def no_files_of_root(guest: Shell, directories: str) -> None:
    found = guest.run(f"find {directories} -user root")
    assert not found, f"sudo has left files of root: {found}"
