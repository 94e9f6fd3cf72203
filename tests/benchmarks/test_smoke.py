"""The benchmark runs, and what it counts stays where it was: counts do not depend on the machine."""

import json

import pytest

from tests.benchmarks.__main__ import main
from tests.benchmarks.end_to_end import Load, route

COMMANDS_PER_REQUEST_MAX = {256: 7, 1: 45}
"""By requests in flight: commands that both Valkeys carry out for a request and its response, those inside scripts and
of the two programs included; 4.4 and 42 were measured. Eight of them are needed once per batch, for the sets of marks,
and each further set adds two. Less is better: lower this when it is."""

FRAMES_PER_REQUEST_MAX = {256: 1.0, 1: 8.0}
"""Frames of rmb.2 that the relay gets and sends for a request and its response; 0.15 and 4 were measured. On a busy
machine acknowledgements of a lone request do not wait for the next envelope."""

BESIDE_MAX = 100
"""Commands or frames of a run that belong to no request: status, journal, deadlines, the counting itself."""

CHOSEN = ["--parts", "end-to-end", "--keys", "ed25519", "--protocols", "rmb.2", "--in-flight", "256"]
SHORT = ["--payloads", "100", "--rounds", "1", "--seconds", "0.1"]


@pytest.mark.release
def test_benchmark_measures(capsys: pytest.CaptureFixture[str]) -> None:
    """`python -m tests.benchmarks` gives its figures as JSON."""
    assert main(["--json", *CHOSEN, *SHORT]) == 0
    [entry] = json.loads(capsys.readouterr().out)["entries"]
    figures = entry["figures"]
    assert entry["name"] == "ed25519 rmb.2, 256 in flight, 100 B"
    assert figures["per_s"] > 0 and figures["cpu_by_floor"] > 0


@pytest.mark.release
async def test_commands_and_frames_per_request_are_few(tmp_path) -> None:
    """For one of many, and for a lone one."""
    async with route(tmp_path, "ed25519", "rmb.2") as way:
        await way.run(Load(16, 100), 0.05)
        for in_flight in (256, 1):
            runs = [await way.run(Load(in_flight, 100), 0.5) for _ in range(3)]
            seen = min(runs, key=lambda run: run.commands)  # periodic work falls into some of them
            beside = BESIDE_MAX / (seen.per_s * 0.5)
            assert 4 < seen.commands <= COMMANDS_PER_REQUEST_MAX[in_flight] + beside
            assert 0 < seen.frames <= FRAMES_PER_REQUEST_MAX[in_flight] + beside
