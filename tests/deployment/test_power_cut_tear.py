"""The power cut scenario damages only the end of an append-only file, as a cut does."""

import subprocess

from tests.deployment.scenarios.power_cut import network

COMMAND = b"*1\r\n$4\r\nPING\r\n"


def test_nothing_is_added_to_a_file_that_the_cut_has_torn(tmp_path):
    contents = (COMMAND, COMMAND + bytes(100), COMMAND[:-3])
    files = [tmp_path / store / "appendonlydir/1.incr.aof" for store in network.STORES.split()]
    for file, content in zip(files, contents, strict=True):
        file.parent.mkdir(parents=True)
        file.write_bytes(content)
    (tmp_path / "tail").write_bytes(b"*3")
    script = network.TEAR.replace(network.ROOT, ".").replace("/run/found", "found").rpartition("find ")[0]
    subprocess.run(["bash", "-ec", script], cwd=tmp_path, check=True)
    assert [file.read_bytes() for file in files] == [COMMAND + b"*3", *contents[1:]]
    assert (tmp_path / "found").read_text().split() == ["torn", "torn-by-cut", "torn-by-cut"]
