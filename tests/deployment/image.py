"""The guest's disks: Debian with systemd and Docker, and the product for /opt."""

import shutil
import sys
from pathlib import Path

from tests.deployment.host import REPOSITORY, cached, chroot, host, link_tree

SUITE = "trixie"
PYTHON = "3.13"
PACKAGES = (
    "systemd-sysv,dbus,udev,kmod,linux-image-cloud-amd64,docker.io,docker-cli,docker-compose,docker-buildx,containerd,"
    "containernetworking-plugins,iptables,iproute2,procps,curl,ca-certificates,valkey-server,nats-server,sudo,"
    "python3-venv,e2fsprogs,conntrack"
)

FILES = {
    "etc/hostname": "guest\n",
    "etc/hosts": "127.0.0.1 localhost guest\n::1 localhost\n",
    "etc/resolv.conf": "",
    "etc/fstab": "/dev/vda / ext4 defaults 0 1\n/dev/vdb /opt ext4 defaults 0 2\n",
    "etc/initramfs-tools/conf.d/guest": "MODULES=list\nCOMPRESS=gzip\n",
    "etc/initramfs-tools/modules": "virtio_pci\nvirtio_blk\nvirtio_console\nvirtio_rng\next4\n",
    "etc/systemd/system.conf.d/emulated.conf": "[Manager]\nDefaultDeviceTimeoutSec=900\n",
    "usr/local/lib/agent.py": Path(__file__).with_name("agent.py").read_text(),
    "etc/systemd/system/agent.service": (
        "[Service]\nExecStart=/usr/bin/python3 -IS /usr/local/lib/agent.py\nRestart=always\n"
        "[Install]\nWantedBy=multi-user.target\n"
    ),
}

SETUP = """
systemctl enable agent
systemctl disable docker.service docker.socket containerd valkey-server nats-server
systemctl mask getty.target serial-getty@ttyS0 apt-daily.timer apt-daily-upgrade.timer dpkg-db-backup.timer \\
    e2scrub_all.timer e2scrub_reap fstrim.timer
useradd --create-home --shell /bin/bash admin
echo 'admin ALL=(ALL) NOPASSWD: ALL' > /etc/sudoers.d/admin
for name in rmb-peer rmb-relay px rhio remaphore; do ln -s /opt/rmb/bin/$name /usr/local/bin/; done
update-initramfs -u
systemd-machine-id-setup
touch /etc/.updated /var/.updated
"""


def debian(suite: str, packages: str) -> Path:
    """Return the root directory of a minimal Debian."""

    def build(root: Path) -> None:
        host("debootstrap", "--variant=minbase", f"--include={packages}", suite, root)
        chroot(root, "apt-get clean")

    return cached(f"debian-{suite}", packages, build)


def base() -> Path:
    """Return a directory with the guest's `root`, the same as `disk.img`, its `vmlinuz` and its `initrd`."""

    def build(folder: Path) -> None:
        root = folder / "root"
        host("cp", "-a", debian(SUITE, PACKAGES), root)
        for name, text in FILES.items():
            (root / name).parent.mkdir(parents=True, exist_ok=True)
            (root / name).unlink(missing_ok=True)
            (root / name).write_text(text)
        chroot(root, SETUP)
        shutil.copy(next(root.glob("boot/vmlinuz-*")), folder / "vmlinuz")
        shutil.copy(next(root.glob("boot/initrd.img-*")), folder / "initrd")
        disk(root, folder / "disk.img")

    return cached("guest", (SUITE, PACKAGES, FILES, SETUP), build)


def disk(content: Path, image: Path) -> None:
    """Write a sparse ext4 image."""
    image.unlink(missing_ok=True)
    host("mkfs.ext4", "-q", "-E", "lazy_itable_init=0,lazy_journal_init=0", "-d", content, image, "16G")


def wheels(python: str) -> Path:
    """Return a directory with the files of `deploy/requirements.txt` for a version of Python."""
    requirements = REPOSITORY / "deploy/requirements.txt"
    download = (sys.executable, "-m", "pip", "download", "--no-deps", "--python-version", python, "-r", requirements)
    return cached(f"wheels-{python}", requirements.read_text(), lambda folder: host(*download, "-d", folder))


def copy_source(target: Path, commit: str | None = None) -> None:
    """Copy the repository: a commit, or the working tree without what git ignores."""
    target.mkdir(parents=True)
    pack = (
        'git archive "$2"'
        if commit
        else "git ls-files -zco --exclude-standard | tar -c --null --ignore-failed-read -T -"
    )
    host("bash", "-o", "pipefail", "-c", f'{pack} | tar -xC "$1"', "bash", target, commit or "", cwd=REPOSITORY)


def install_product(opt: Path, commit: str | None = None) -> None:
    """Fill the guest's /opt with the source in `src`, installed in the virtual environment `rmb`."""
    root, files = base() / "root", wheels(PYTHON)

    def build(folder: Path) -> None:
        link_tree(files, folder / "wheels")
        chroot(
            root,
            "python3 -m venv /opt/rmb; /opt/rmb/bin/pip install --no-index -f /opt/wheels --no-deps /opt/wheels/*",
            folder,
        )

    link_tree(cached("dependencies", (root, files), build) / "rmb", opt / "rmb")
    copy_source(opt / "src", commit)
    install = "/opt/rmb/bin/pip install --no-cache-dir --no-index --no-deps --no-build-isolation /opt/src"
    chroot(root, f"{install}; rm -rf /opt/src/build /opt/src/*.egg-info", opt)
