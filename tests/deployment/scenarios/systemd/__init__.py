"""Services under real systemd: the tutorial turned into services, failures, a reboot, an upgrade and backups."""

from tests.deployment import image
from tests.deployment.lab import Lab
from tests.deployment.scenarios.systemd import tunnels, tutorial, upgrade, workers

STEPS = (
    tutorial.start_a_relay_by_hand,
    tutorial.start_a_site_by_hand,
    tutorial.hand_over,
    workers.install_as_the_same_user,
    workers.install_as_another_user,
    tutorial.add_a_second_site,
    tutorial.add_a_user_service,
    tutorial.fail_to_install,
    tutorial.freeze_the_proxy,
    tutorial.administer_with_sudo,
    tutorial.reload,
    tutorial.wait_for_the_watchdog,
    tunnels.install_the_tunnels,
    tunnels.add_a_table_by_reload,
    tutorial.reboot,
    tutorial.use_the_sites,
    tunnels.use_the_tunnels,
    workers.use_and_remove_the_workers,
    tutorial.remove_the_services,
    upgrade.install_the_earlier_release,
    upgrade.upgrade_and_install_again,
    upgrade.back_up_lose_and_restore,
    upgrade.deliver_what_waited,
)


def run(lab: Lab) -> None:
    workers.build(lab)
    image.install_product(lab.opt)
    image.install_product(lab.opt / "earlier", upgrade.RELEASE)
    guest = lab.boot(own_clock=True)
    for step in STEPS:
        lab.step(step.__name__.replace("_", " "))
        step(guest)
    lab.note("all programs share one machine; the upgrade replaces the virtual environment instead of running pip")
    lab.note("a drop-in for user@.service stands in for pam_systemd")
