"""The tutorial's relay and sites, run by hand by an ordinary user and then turned into services."""

import shlex

from tests.deployment.guest import Shell
from tests.deployment.scenarios.systemd.common import admin, connected, no_files_of_root, rejected, shown, wait

RELAY = "cd 'my 100% relay'"
LISBON, GHENT = "--config /home/admin/lisbon/rmb-gateway", "--config /home/admin/ghent/rmb-gateway"
LISBON_REDIS = "valkey-cli -s /home/admin/lisbon/rmb-gateway/store/valkey.sock"
ODD = """50% of $HOME ${USER} %h; "a" 'b' \\n"""
GREET = f"serve greet --description 'Returns a greeting.' -- sh greet.sh {shlex.quote(ODD)} ';'"
SCRIPT = 'echo "$(cat) to you too, $RMB_SRC_NAME" | tee last /tmp/last; printf "%s|" "$@" > arguments; helper\n'
SERVICES = ("rmb-relay", "rmb-peer", "ghent", "rmb-serve-greet", "rmb-proxy")
HANDED_OVER = "which was started by hand"


def _by_hand(guest: Shell, place: str, command: str, ready: str) -> None:
    start = f"PATH=~/bin:$PATH setsid {command} < /dev/null > ~/$$.log 2>&1 & echo $! >> ~/by-hand"
    admin(guest, f"{place}; {start}; until grep -qs '{ready}' ~/$$.log; do kill -0 $!; sleep 5; done")


def start_a_relay_by_hand(guest: Shell) -> None:
    admin(guest, "mkdir 'my 100% relay' lisbon ghent bin; ln -s /bin/true bin/helper")
    guest.write("/home/admin/lisbon/greet.sh", SCRIPT, user="admin")
    _by_hand(guest, RELAY, "rmb-relay --network acme --domain 127.0.0.1:8443", "listening")


def start_a_site_by_hand(guest: Shell) -> None:
    admin(guest, f"{RELAY}; rmb-relay invite --for lisbon --once --output ../lisbon/lisbon.txt")
    admin(guest, "cd lisbon; rmb-peer join - < lisbon.txt", "lisbon")
    _by_hand(guest, "cd lisbon", "rmb-peer", "now connected")
    _by_hand(guest, "cd lisbon", f"rmb-peer {GREET}", "serving")


def hand_over(guest: Shell) -> None:
    guest.run(f"{LISBON_REDIS} set written by-hand")
    admin(guest, f"{RELAY}; sudo rmb-peer service install relay", HANDED_OVER, "my 100% relay/rmb-relay-data")
    admin(guest, "cd lisbon; sudo rmb-peer service install", HANDED_OVER)
    admin(guest, f"cd lisbon; sudo rmb-peer service install {GREET}", HANDED_OVER)
    guest.run('for pid in $(< ~admin/by-hand); do test ! -e "/proc/$pid/cwd"; done')
    connected(guest, "rmb-peer")  # it has pinned the relay's key


def add_a_second_site(guest: Shell) -> None:
    admin(guest, f"{RELAY}; sudo rmb-relay invite --for ghent --once --output ../ghent/ghent.txt")
    admin(guest, "cd ghent; rmb-peer join - < ghent.txt", "ghent")
    admin(guest, "cd ghent; sudo rmb-peer service install --name ghent")
    admin(guest, "cd ghent; sudo rmb-peer service install proxy --listen 7000")
    assert "ghent.service" in shown(guest, "rmb-proxy", "After")


def add_a_user_service(guest: Shell) -> None:
    drop_in = "[Service]\nEnvironment=XDG_RUNTIME_DIR=/run/user/%i\n"
    guest.write("/etc/systemd/system/user@.service.d/session.conf", drop_in)
    guest.run("systemctl daemon-reload; loginctl enable-linger admin; systemctl start user@$(id -u admin)")
    admin(guest, "px certs new cluster alpha=127.0.0.1:7401; rmb-peer service install px cluster/alpha.json")
    assert admin(guest, "px send cluster/alpha.json first") == "1\n"


def fail_to_install(guest: Shell) -> None:
    """The reason is shown, and nothing is left."""
    rejected(guest, "cd ghent; sudo rmb-peer service install proxy --name second", "cannot listen", "not installed")
    guest.run("test ! -e /etc/systemd/system/second.service")


def freeze_the_proxy(guest: Shell) -> None:
    guest.run("systemctl kill --signal STOP --kill-whom main rmb-proxy")


def administer_with_sudo(guest: Shell) -> None:
    admin(guest, f"sudo rmb-peer doctor {LISBON}")
    admin(guest, f"{RELAY}; sudo rmb-relay sites", "lisbon", "ghent")
    admin(guest, f"{RELAY}; sudo rmb-relay status", "acme")
    admin(guest, f"{RELAY}; sudo rmb-relay partner invite globex")
    no_files_of_root(guest, "/home/admin/{my*,lisbon,ghent,cluster}")


def reload(guest: Shell) -> None:
    pid = shown(guest, "rmb-peer", "MainPID")
    guest.run("echo 'debug = 1' >> ~admin/lisbon/rmb-gateway/gateway.toml; systemctl reload rmb-peer")
    wait(guest, f"journalctl -q _PID={pid} | grep 'configuration reloaded.*debug'")


def wait_for_the_watchdog(guest: Shell) -> None:
    """It restarts the frozen service, and no other."""
    wait(guest, "[[ $(systemctl show --value -p NRestarts rmb-proxy) != 0 ]] && systemctl is-active rmb-proxy")
    guest.run("journalctl -q -u rmb-proxy | grep 'Watchdog timeout'")
    assert shown(guest, " ".join(SERVICES[:-1]), "NRestarts").split() == ["0"] * 4
    assert admin(guest, "systemctl --user show --value -p NRestarts rmb-px") == "0\n"


def reboot(guest: Shell) -> None:
    guest.reboot()


def use_the_sites(guest: Shell) -> None:
    for unit in SERVICES:
        wait(guest, f"systemctl is-active {unit}")
    began = int(shown(guest, "rmb-serve-greet", "InactiveExitTimestampMonotonic"))
    assert began >= int(shown(guest, "rmb-peer", "ActiveEnterTimestampMonotonic"))
    connected(guest, "rmb-peer", "ghent")
    admin(guest, f"sudo rmb-peer call lisbon greet hello --timeout 300 {GHENT}", "hello to you too, ghent")
    admin(guest, f"cat lisbon/arguments /tmp/last; {LISBON_REDIS} get written", f"{ODD}|;|hello", "by-hand")
    admin(guest, "curl -si localhost:7000/nowhere/greet/", "404", "X-Rmb-Error")
    admin(guest, "until systemctl --user is-active rmb-px; do sleep 5; done")
    assert admin(guest, "px send cluster/alpha.json second") == "2\n"


def remove_the_services(guest: Shell) -> None:
    """The command removes two of them. The others only make room for the next steps."""
    admin(guest, "rmb-peer service remove px; sudo rmb-peer service remove --name ghent")
    admin(guest, "test -d ghent/rmb-gateway/store/appendonlydir; test -d cluster/alpha.data")
    guest.run("! systemctl is-active ghent")
    guest.run("cd /etc/systemd/system; systemctl disable --now rmb-*.service; rm rmb-*.service")
