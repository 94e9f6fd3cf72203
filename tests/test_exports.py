"""What is promised to whoever installs the distribution: names, types, commands."""

import importlib
import subprocess
import sys
import tomllib
from pathlib import Path
from typing import Any

import pytest

import rmb_peer
import rmb_peer.sdk

ROOT = Path(__file__).parents[1]
PROJECT: dict[str, Any] = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))


def test_public_names() -> None:
    """The list of public names changes only on purpose: add a name here when it is promised."""
    assert rmb_peer.__all__ == ["__version__"]
    assert all(hasattr(rmb_peer, name) for name in rmb_peer.__all__)


@pytest.mark.parametrize("package", ["rmb_peer", "relay"])
def test_type_information_is_shipped(package: str) -> None:
    """`py.typed` is in the package and in what is packed (PEP 561)."""
    assert (ROOT / package / "py.typed").is_file()
    assert "py.typed" in PROJECT["tool"]["setuptools"]["package-data"][package]


@pytest.mark.parametrize(("command", "target"), PROJECT["project"]["scripts"].items())
def test_console_scripts_resolve(command: str, target: str) -> None:
    """The function behind each command exists."""
    module, _, function = target.partition(":")
    assert callable(getattr(importlib.import_module(module), function))


def test_the_names_of_the_sdk() -> None:
    """What is promised to programs that import it; each is there."""
    promised = [
        "Answer", "BadAnswer", "Call", "CallError", "CancelResult", "Client", "CommandList", "DirectClient",
        "GatewayError",
        "MessageExpired", "NoAnswer", "NotTaken", "OfferedCommand", "Order", "OrderGap", "OrderedMessage",
        "Outcome", "Payload", "Peer", "PeerPage", "Receipt", "RelayError", "RelayUnavailable", "RemoteError", "Request",
        "RetryLater", "RmbSdkError", "Row", "Service", "ServiceError", "StoreUnavailable", "Stream", "SyncClient",
        "Topic", "TopicGap", "TopicMessage", "UnknownTwin",
    ]  # fmt: skip
    assert dir(rmb_peer.sdk) == promised
    assert rmb_peer.sdk.__all__ == promised  # what `import *` gives
    assert all(getattr(rmb_peer.sdk, name) is not None for name in promised)
    with pytest.raises(AttributeError, match="no attribute 'nothing'"):
        _ = rmb_peer.sdk.nothing


EVERY_MODULE = """
import importlib, pkgutil, relay, rmb_peer
for package in (rmb_peer, relay):
    for module in pkgutil.walk_packages(package.__path__, f"{package.__name__}."):
        if not module.name.endswith((".__main__", ".bao.core.compression", ".bao.core.compiled")):
            importlib.import_module(module.name)
"""
"""Only hashing a tree imports numba, so a gateway, a relay and a NATS bridge never do."""


@pytest.mark.ci_rows("import rmb_peer.sdk-redis asyncio orjson")
@pytest.mark.slow
@pytest.mark.parametrize(
    ("code", "forbidden"),
    [
        ("import rmb_peer.cli", "redis asyncio orjson cryptography"),
        ("from rmb_peer.commands import run; run.build_parser()", "redis asyncio orjson cryptography"),
        ("from rmb_peer.commands import serve; serve.build_parser()", "redis asyncio orjson google.protobuf"),
        ("from rmb_peer.commands import call; call.build_parser()", "redis asyncio orjson google.protobuf"),
        (
            "import relay.cli, relay.commands.run; relay.settings.flags.build_parser()",
            "redis aiohttp nacl prometheus_client websockets",
        ),
        ("import rmb_peer.sdk", "redis asyncio orjson"),
        ("from rmb_peer.sdk import Client, SyncClient, Service", "websockets aiohttp nacl sr25519 numba"),
        ("from rmb_peer.sdk import DirectClient", "redis aiohttp numba"),
        pytest.param(EVERY_MODULE, "numba numpy llvmlite", id="every module"),
    ],
)
def test_nothing_is_imported_that_is_not_used(code: str, forbidden: str) -> None:
    """A `--help` stays fast, and a program pays only for the part of the SDK that it uses."""
    script = f"import sys\n{code}\nprint(*sys.modules)"
    ended = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=True, cwd=ROOT)
    assert set(ended.stdout.split()) & set(forbidden.split()) == set()
