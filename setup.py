"""Builds in a new directory each time. The package's settings are in pyproject.toml.

setuptools never cleans `build/lib`, so an upgrade or rollback in one checkout would mix the modules of both versions.
"""

from tempfile import TemporaryDirectory

from setuptools import setup

with TemporaryDirectory() as folder:
    setup(options={"build": {"build_base": folder}})
