"""Unmodified clients and servers on both sides of `forward` and `serve --tcp`."""

import asyncio
import os
import random
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
import pytest_asyncio

from tests.support.ports import server_port
from tests.support.postgres import IS_ROOT, POSTGRES, UNPRIVILEGED, needs_postgres
from tests.support.programs import Program, network, running
from tests.support.waiting import PATIENCE_S, until

pytestmark = [pytest.mark.slow, pytest.mark.asyncio(loop_scope="module")]

SSHD = shutil.which("sshd", path=f"{os.environ['PATH']}:/usr/sbin")


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def sites(tmp_path_factory):
    async with network(tmp_path_factory.mktemp("real"), (), ()) as net:
        yield net.sites


@pytest.fixture
def home():
    """A directory for the unprivileged user, who cannot enter those of pytest."""
    with tempfile.TemporaryDirectory(prefix="rmb-real-") as directory:
        os.chown(directory, UNPRIVILEGED.get("user", -1), -1)
        yield Path(directory)


async def run(*words, **options):
    options |= {"stdin": subprocess.DEVNULL, "capture_output": True, "text": True, "timeout": PATIENCE_S}
    done = await asyncio.to_thread(subprocess.run, list(map(str, words)), check=False, **options)
    assert done.returncode == 0, done.stderr
    return done.stdout


@asynccontextmanager
async def offered(site, command, port, words, ready, **options):
    """Run a server that logs `ready` once it listens on `port`, and offer it with `serve --tcp`."""
    with (
        tempfile.NamedTemporaryFile() as log,
        subprocess.Popen(list(map(str, words)), stderr=log, cwd="/", **options) as server,
    ):
        try:
            await until(lambda: ready in Path(log.name).read_text() or server.poll() is not None)
            assert server.poll() is None
            serve = Program("rmb_peer", "serve", command, "--tcp", str(port), "-r", site.store.url)
            async with running(serve):
                await serve.event("serving")
                yield serve
        finally:
            server.send_signal(signal.SIGQUIT)
            print(Path(log.name).read_text())  # pytest shows it after a failure


@pytest.mark.skipif(
    not (SSHD and shutil.which("ssh") and shutil.which("rsync")),
    reason="no sshd, ssh or rsync here: apt-get install openssh-server rsync",
)
async def test_rsync_over_ssh(sites, tmp_path):
    (near, far), port = sites, server_port()
    for name in ("host", "user"):
        await run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", tmp_path / name)
    (tmp_path / "known").write_text(f"far {(tmp_path / 'host.pub').read_text()}")
    (tmp_path / "sshd.conf").write_text(
        f"ListenAddress 127.0.0.1:{port}\nHostKey {tmp_path}/host\nAuthorizedKeysFile {tmp_path}/user.pub\n"
        "AuthenticationMethods publickey\nPidFile none\nStrictModes no\nUsePAM no\nPermitUserRC no\n"
    )
    forward = [sys.executable, "-m", "rmb_peer", "forward", "--stdio", str(far.twin), "ssh", "-r", near.store.url]
    (tmp_path / "ssh.conf").write_text(
        f"ProxyCommand {shlex.join(forward).replace('%', '%%')}\nIdentityFile {tmp_path}/user\nIdentityAgent none\n"
        f"UserKnownHostsFile {tmp_path}/known\nStrictHostKeyChecking yes\nBatchMode yes\n"
    )
    files = {f"file{size}": random.Random(size).randbytes(size) for size in (0, 1, 70_000, 5_000_000)}
    (tmp_path / "source").mkdir()
    for name, data in files.items():
        (tmp_path / "source" / name).write_bytes(data)
    if IS_ROOT:  # sshd then needs this empty directory, which only its system service creates
        Path("/run/sshd").mkdir(0o755, exist_ok=True)
    rsync = ("rsync", "-r", "-e", f"ssh -F {tmp_path}/ssh.conf")
    sshd = (SSHD, "-D", "-e", "-f", tmp_path / "sshd.conf")
    async with offered(far, "ssh", port, sshd, "Server listening") as serve:
        await run(*rsync, f"{tmp_path}/source/", f"far:{tmp_path}/there")
        await run(*rsync, f"far:{tmp_path}/there/", tmp_path / "back")
    is_intact = {file.name: file.read_bytes() for file in (tmp_path / "back").iterdir()} == files
    assert is_intact
    assert 502 not in [one.get("code") for one in serve.events]


@pytest.mark.release
@needs_postgres
async def test_psql_and_pg_dump(sites, home):
    (near, far), port, rows = sites, server_port(), 50_000
    await run(POSTGRES / "initdb", "--no-sync", "-A", "trust", "-U", "postgres", home, cwd="/", **UNPRIVILEGED)
    server = (POSTGRES / "postgres", "-D", home, "-h", "127.0.0.1", "-p", port, "-k", "", "-F")
    forward = Program("rmb_peer", "forward", "0", str(far.twin), "pg", "-r", near.store.url)
    async with (
        offered(far, "pg", port, server, "ready to accept", env={"LC_ALL": "C"}, **UNPRIVILEGED),
        running(forward),
    ):
        url = f"postgresql://postgres@{(await forward.event('listening'))['address']}/postgres"
        fill = f"CREATE TABLE t AS SELECT n, repeat(n::text, 10) FROM generate_series(1, {rows}) n"
        await run(POSTGRES / "psql", "-X", "-c", fill, url)
        dump = await run(POSTGRES / "pg_dump", url)
        await until(lambda: [line["event"] for line in forward.events].count("connection closed"), equals=2)
    is_intact = "".join(f"{n}\t{str(n) * 10}\n" for n in range(1, rows + 1)) in dump
    assert is_intact
    assert "dump complete" in dump
    assert "connection failed" not in [one["event"] for one in forward.events]
