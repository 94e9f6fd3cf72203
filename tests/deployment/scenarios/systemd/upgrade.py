"""Services that an earlier release has installed, with the default data directories below /var/lib."""

from base64 import b64encode

from tests.deployment.guest import Shell
from tests.deployment.scenarios.systemd.common import admin, connected, no_files_of_root, wait

RELEASE = "963c9577"
RELAY, PORTO, FARO = "--config /etc/rmb/relay.toml", "--config /etc/rmb/porto", "--config /etc/rmb/faro"
RELAY_DATA, PORTO_DATA = "/var/lib/rmb-relay/rmb-relay-data", "/var/lib/rmb-peer/rmb-data"
PATIENCE = "/run/systemd/system/rmb-.service.d/patience.conf"
"""That release's start timeout is too short for an emulator on a busy host."""


def install_the_earlier_release(guest: Shell) -> None:
    """porto sends to faro, which has joined but is offline."""
    guest.write("/etc/rmb/relay.toml", 'domain = "127.0.0.1:9443"\ntls = "own"\nadmission = "ticket"\n')
    guest.write(PATIENCE, "[Service]\nTimeoutStartSec=600\n")
    guest.run("mv /opt/rmb /opt/current; mv /opt/earlier/rmb /opt/rmb; useradd --system rmb; mkdir /backups")
    admin(guest, f"sudo rmb-peer service install relay {RELAY} --user rmb")
    for site in ("porto", "faro"):
        invite = f"rmb-relay invite --for {site} --once --data {RELAY_DATA}"
        guest.run(
            f"invitation=$({invite}); rmb-peer join - --folder /etc/rmb/{site} --redis embedded:socket <<< $invitation"
        )
    guest.run("sed -i '/^data = /d' /etc/rmb/porto/gateway.toml; chown -R rmb: /etc/rmb/{porto,faro}")
    admin(guest, f"sudo rmb-peer service install {PORTO} --user rmb")
    connected(guest, "rmb-peer")
    guest.run(f"rmb-peer send faro note 'from before' --keep 7d --redis unix://{PORTO_DATA}/valkey.sock")


def upgrade_and_install_again(guest: Shell) -> None:
    """The site goes first, because today's relay rejects the earlier release."""
    guest.run("mv /opt/rmb /opt/earlier/rmb; mv /opt/current /opt/rmb")
    admin(guest, "mkdir -p old/rmb-relay-data old/rmb-data")  # left from a run by hand
    admin(guest, f"cd old; sudo rmb-peer service install {PORTO} --user rmb", PORTO_DATA)
    admin(guest, f"cd old; sudo rmb-peer service install relay {RELAY} --user rmb", RELAY_DATA)
    admin(guest, f"cd old; sudo rmb-relay twins list {RELAY}", "porto", "faro")
    admin(guest, f"cd old; sudo rmb-peer queues {PORTO}", "durable messages for")


def back_up_lose_and_restore(guest: Shell) -> None:
    admin(guest, "sudo rmb-relay backup /backups/relay.backup --data /var/lib/rmb-relay", "verified")
    admin(guest, f"sudo rmb-peer backup /backups/gateway.backup {PORTO}", "verified")
    guest.run("systemctl stop rmb-peer rmb-relay; rm -r /var/lib/rmb-relay/* /var/lib/rmb-peer")
    admin(guest, "sudo rmb-relay restore /backups/relay.backup --data /var/lib/rmb-relay", RELAY_DATA)
    admin(guest, f"sudo rmb-peer restore /backups/gateway.backup {PORTO}", PORTO_DATA)
    guest.run("systemctl start rmb-relay rmb-peer")
    connected(guest, "rmb-peer")  # it has pinned the relay's key
    no_files_of_root(guest, "/var/lib/rmb-{relay,peer} /etc/rmb/porto")


def deliver_what_waited(guest: Shell) -> None:
    """faro's site directory, with its store, is below /etc."""
    admin(guest, f"sudo rmb-peer service install {FARO} --user rmb --name faro", "/etc/rmb/faro/store")
    waiting = "valkey-cli -s /etc/rmb/faro/store/valkey.sock"
    wait(guest, f"[[ $({waiting} llen msgbus.note) = 1 ]]")
    assert b64encode(b"from before").decode() in guest.run(f"{waiting} lpop msgbus.note")
