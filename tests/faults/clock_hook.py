"""Moves the wall clock of one process. `clock.Clock` installs a copy of this file as its `sitecustomize`."""

import mmap
import os
import time
from pathlib import Path

with Path(os.environ["FAULTS_CLOCK_FILE"]).open("rb") as _file:
    _offset_s = memoryview(mmap.mmap(_file.fileno(), 8, access=mmap.ACCESS_READ)).cast("q")
_time, _time_ns = time.time, time.time_ns
time.time = lambda: _time() + _offset_s[0]
time.time_ns = lambda: _time_ns() + _offset_s[0] * 10**9
