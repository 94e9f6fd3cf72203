"""What a scenario works with: a folder, guests, and a record of its steps."""

import sys
import time
from pathlib import Path

from tests.deployment import image
from tests.deployment.guest import Guest
from tests.deployment.host import chroot, host


class Skipped(Exception):
    """A scenario cannot run on this host. The text says what to install."""


class Lab:
    """`opt` becomes the guest's /opt, so add files to it before `boot`."""

    def __init__(self, name: str, folder: Path, *, accelerator: str = "tcg", cuts: int = 20, seed: int = 1) -> None:
        self.name, self.folder, self.opt = name, folder, folder / "opt"
        self.cuts, self.seed = cuts, seed
        self.steps: list[str] = []
        self.notes: list[str] = []
        self.guests: list[Guest] = []
        self._accelerator = accelerator
        self._began = time.monotonic()
        self.opt.mkdir(parents=True, exist_ok=True)

    def step(self, text: str) -> None:
        """Announce the next step."""
        self.steps.append(text)
        self._say(text)

    def note(self, text: str) -> None:
        """Add a figure, a stand-in or something that was left out to the summary."""
        self.notes.append(text)
        self._say(f"  {text}")

    def chroot(self, script: str) -> str:
        """Run a script with the guest's files at native speed. It may write only below /opt."""
        return chroot(image.base() / "root", script, self.opt)

    def boot(self, *, memory_mib: int = 3072, processors: int = 1, own_clock: bool = False) -> Guest:
        """Start a guest with a new disk. Docker, containerd, Valkey and NATS are installed, but not enabled."""
        base = image.base()
        image.disk(self.opt, self.folder / "opt.img")
        host("qemu-img", "create", "-f", "qcow2", "-F", "raw", "-b", base / "disk.img", self.folder / "root.qcow2")
        guest = Guest(
            self.folder,
            base,
            accelerator=self._accelerator,
            memory_mib=memory_mib,
            processors=processors,
            own_clock=own_clock,
        )
        self.guests.append(guest)
        guest.start()
        return guest

    def _say(self, text: str) -> None:
        minutes, seconds = divmod(int(time.monotonic() - self._began), 60)
        print(f"{self.name:<10} {minutes:3}:{seconds:02}  {text}", file=sys.stderr, flush=True)
