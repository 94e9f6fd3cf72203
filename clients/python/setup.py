"""Builds rmb-peer-client from the checkout's `rmb_peer/`. The package's settings are in pyproject.toml.

Each build uses a new directory, because setuptools never cleans `build/lib`.
"""

from pathlib import Path
from runpy import run_path
from tempfile import TemporaryDirectory

from setuptools import setup
from setuptools.command.build_py import build_py


class BuildSdk(build_py):
    """The build step that copies only the SDK's files."""

    def run(self) -> None:
        run_path("sdk_files.py")["copy_files"](Path(self.build_lib))


with TemporaryDirectory() as folder:
    setup(cmdclass={"build_py": BuildSdk}, options={"build": {"build_base": folder}})
