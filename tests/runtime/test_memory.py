"""The memory that is ours: of the machine, or less in a container."""

from pathlib import Path

import pytest

from rmb_peer.embedded import valkey
from rmb_peer.runtime.processes import memory


def test_the_lower_limit_counts(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """No limit, one beyond the machine, a real one, and a file that says something else."""
    monkeypatch.setattr(memory, "CGROUP_LIMITS", (tmp_path / "absent",))
    machine = memory.memory_bytes()
    assert machine > 64 * 1024 * 1024
    monkeypatch.setattr(memory, "CGROUP_LIMITS", (tmp_path / "limit", tmp_path / "absent"))
    for text, expected in (("max\n", machine), (f"{2**63 - 4096}\n", machine), ("1048576\n", 1048576), ("?", machine)):
        (tmp_path / "limit").write_text(text)
        assert memory.memory_bytes() == expected


@pytest.mark.parametrize("line", ["0::/a.slice/b.service", "4:memory:/a.slice/b.service"])
@pytest.mark.parametrize("lowest", ["", "a.slice", "a.slice/b.service"])
def test_the_lowest_limit_on_the_way_to_the_own_group_counts(tmp_path, monkeypatch, line, lowest):
    for group, limit in (
        {"": "max", "a.slice": "9000", "a.slice/b.service": "8000", "c": "1"} | {lowest: "7000"}
    ).items():
        (tmp_path / group).mkdir(exist_ok=True)
        (tmp_path / group / "limit").write_text(limit)
    (tmp_path / "own").write_text(f"1:cpu:/c\n{line}\n")
    monkeypatch.setattr(memory, "CGROUP_LIMITS", (tmp_path / "limit",))
    monkeypatch.setattr(memory, "OWN_CGROUPS", tmp_path / "own", raising=False)
    assert memory.memory_bytes() == 7000


@pytest.mark.parametrize(("total_mib", "redis_mib"), [(0, 0), (128, 32), (256, 128), (512, 384), (4096, 3072)])
def test_the_embedded_redis_leaves_memory_for_its_program(total_mib, redis_mib):
    assert valkey.default_bytes_max(total_mib << 20) == redis_mib << 20
