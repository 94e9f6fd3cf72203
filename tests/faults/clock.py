"""A wall clock that can be set for single Python processes. Monotonic clocks and the machine's clock do not move."""

import shutil
import struct
import time
from pathlib import Path


class Clock:
    """The clock of the processes that are started with `environment`."""

    def __init__(self, directory: Path) -> None:
        directory.mkdir(parents=True)
        shutil.copy(Path(__file__).with_name("clock_hook.py"), directory / "sitecustomize.py")
        self._file = directory / "offset"
        self._file.write_bytes(bytes(8))
        self._offset_s = 0
        self.environment = {"PYTHONPATH": str(directory), "FAULTS_CLOCK_FILE": str(self._file)}

    def set(self, offset_s: float) -> None:
        """Run this far ahead of the real time; takes effect at once."""
        self._offset_s = int(offset_s)
        with self._file.open("r+b") as file:
            file.write(struct.pack("q", self._offset_s))

    def now_s(self) -> int:
        return int(time.time()) + self._offset_s
