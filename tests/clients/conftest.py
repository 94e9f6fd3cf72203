"""One project and one network for each test file, which names its language in `LANGUAGE`."""

import pytest_asyncio

from tests.clients.bench import Bench
from tests.clients.languages import Project
from tests.clients.network import network


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def project(request, tmp_path_factory):
    project = Project(tmp_path_factory.mktemp("project"))
    await project.build(request.module.LANGUAGE)
    return project


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def bench(request, project, tmp_path_factory):
    root = tmp_path_factory.mktemp("net")
    async with network(root) as sites:
        bench = Bench(request.module.LANGUAGE, project, root, *sites)
        yield bench
        await bench.kill_programs()
