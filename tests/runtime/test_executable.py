"""Why a file that exists cannot be started."""

import subprocess
import sys
from pathlib import Path

import pytest

from rmb_peer.runtime.processes.executable import obstacle

_ELF = bytearray(Path(sys.executable).read_bytes()[:4096])


def _for_another_processor() -> bytes:
    return bytes(_ELF[:18]) + b"\xfe\xfe" + bytes(_ELF[20:])


@pytest.mark.parametrize(
    ("content", "reason"),
    [
        (b"#!/bin/sh\r\necho ok\r\n", "it has Windows line endings, so /bin/sh\\r is looked up"),
        (b"#!\r\n", "its first line names no interpreter"),
        (b"#! /no/python2 -u\n", "its interpreter /no/python2, named in its first line, does not exist"),
        (b"#!/etc/passwd\n", "its interpreter /etc/passwd, named in its first line, cannot be executed"),
        (b"#!\n", "its first line names no interpreter"),
        (b"\xef\xbb\xbf#!/bin/sh\n", "it begins with a byte order mark"),
        (b"echo ok\n", "its first line names no interpreter, such as #!/bin/sh"),
        (b"", "its first line names no interpreter, such as #!/bin/sh"),
        pytest.param(
            _for_another_processor(), "it is a program for another processor",
            marks=pytest.mark.skipif(sys.platform != "linux", reason="programs have another format here"),
        ),
    ],
)  # fmt: skip
def test_the_reason_is_named(content: bytes, reason: str, tmp_path: Path) -> None:
    """Every file that the system does not start has a reason, which the system does not say."""
    path = tmp_path / "program"
    path.write_bytes(content)
    path.chmod(0o755)
    with pytest.raises(OSError, match=r".*"):
        subprocess.run([path], check=False)
    assert reason in obstacle(str(path))


def test_a_file_without_the_right_to_execute(tmp_path: Path) -> None:
    """By its path and by its name."""
    path = tmp_path / "program"
    path.write_text("#!/bin/sh\n")
    path.chmod(0o644)
    assert obstacle(str(path)) == obstacle("program", str(tmp_path)) == f"it is not executable: chmod +x {path}"
    assert obstacle(str(tmp_path)) == "it is a directory"


def test_nothing_is_said_of_what_starts(tmp_path: Path) -> None:
    """Programs, scripts, and names that are nowhere."""
    script = tmp_path / "script"
    script.write_text("#!/usr/bin/env -S sh -e\r\n")  # this end counts as a blank there
    script.chmod(0o755)
    assert [obstacle(name) for name in ("sh", sys.executable, str(script), "no-such-program", "/no/such")] == [""] * 5
