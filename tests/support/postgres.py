"""A real PostgreSQL server on loopback."""

import os
import pwd
import subprocess
import tempfile
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.support.ports import server_port
from tests.support.waiting import PATIENCE_S

POSTGRES = next((file.parent for file in sorted(Path("/usr/lib/postgresql").glob("*/bin/initdb"))), None)
IS_ROOT, NOBODY = os.geteuid() == 0, pwd.getpwnam("nobody")
UNPRIVILEGED = {"user": NOBODY.pw_uid, "group": NOBODY.pw_gid, "extra_groups": []} if IS_ROOT else {}
"""PostgreSQL does not run as root."""

needs_postgres = pytest.mark.skipif(POSTGRES is None, reason="no PostgreSQL here: apt-get install postgresql")


class Postgres:
    def __init__(self, directory):
        self.directory = directory
        self.variables = {"PGHOST": "127.0.0.1", "PGPORT": str(server_port()), "PGUSER": "postgres"}

    def run(self, program, *words):
        variables = self.variables | {"PGDATA": self.directory}
        options = {"env": variables, "cwd": "/", "text": True, "timeout": PATIENCE_S}
        return subprocess.check_output([POSTGRES / program, *words], **options, **UNPRIVILEGED)

    def start(self):
        self.run("pg_ctl", "start", "-l", f"{self.directory}/log", "-o", "-h 127.0.0.1 -k '' -F")

    def stop(self):
        if Path(self.directory, "postmaster.pid").exists():
            self.run("pg_ctl", "stop")


@contextmanager
def postgres():
    with tempfile.TemporaryDirectory(prefix="rmb-postgres-") as directory:
        os.chown(directory, UNPRIVILEGED.get("user", -1), -1)
        server = Postgres(directory)
        server.run("initdb", "--no-sync", "-A", "trust", "-U", "postgres", "-E", "UTF8")
        try:
            server.start()
            yield server
        finally:
            server.stop()
