"""Users have copied the Node examples of earlier releases. Those copies work with today's gateway."""

import shlex
import subprocess

import pytest

from tests.clients.languages import Project
from tests.clients.network import network
from tests.support.processes import ROOT, environment
from tests.support.terminal import Terminal
from tests.support.waiting import until
from tests.workers.site import kill

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]

RELEASES = {"0.5.0": "8799195b", "0.6.0": "dd79a1e3"}


def copy_examples(commit, directory):
    try:
        archive = subprocess.check_output(["git", "archive", f"{commit}:examples/node"], cwd=ROOT)
    except (OSError, subprocess.CalledProcessError):
        pytest.skip(f"commit {commit} is not here")
    directory.mkdir()
    subprocess.run(["tar", "-x", "-C", directory], input=archive, check=True)


async def call_and_serve(directory, lisbon, porto):
    def start(line, site):
        variables = environment(RMB_REDIS=site.direct_url)
        return Terminal.start(f"exec node {line}", directory, variables, directory / f"{site.home.name}.log")

    worker = await start("worker.mjs", porto)
    try:
        for text, code, output in (('"hi"', 0, '"HI"'), ("[1]", 1, "error 500")):
            payload = shlex.quote(f'{{"id":"copy","text":{text}}}')
            client = await start(f"client.mjs porto upper {payload}", lisbon)
            assert await client.end() == code, str(client)
            assert output in client.output
        assert worker.output.count("job copy\n") == 2
        await until(lambda: porto.redis.keys("rmb:lease:*"), equals=[])
    finally:
        await kill(worker)


async def test_copies_of_the_node_examples_keep_working(tmp_path, tmp_path_factory):
    project = Project(tmp_path)
    await project.require("type node npm")
    for release, commit in RELEASES.items():
        copy_examples(commit, project.directory / release)
        await project.run(f"cd {release} && npm ci --no-audit")
    async with network(tmp_path_factory.mktemp("net")) as (lisbon, porto, _):
        for release in RELEASES:
            await call_and_serve(project.directory / release, lisbon, porto)
