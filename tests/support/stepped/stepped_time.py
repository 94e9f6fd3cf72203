"""Importing this replaces the process's clocks for good. Modules that are already imported may keep the real ones.

The fork server repeats a story's imports in their order, so the modules that it imports later get these clocks too.
"""

import time

from tests.support.stepped.clock import NOW

time.monotonic = lambda: NOW.uptime_s
time.monotonic_ns = lambda: int(NOW.uptime_s * 1e9)
time.clock_gettime = lambda _: NOW.uptime_s
time.time = lambda: NOW.booted_s + NOW.uptime_s
time.time_ns = lambda: int(time.time() * 1e9)
