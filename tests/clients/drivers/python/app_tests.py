"""An application's tests. The second one needs the full package."""

import pkgutil

import rmb_peer


def test_its_own():
    exec("from rmb_peer.sdk import *", {})
    for module in pkgutil.walk_packages(rmb_peer.__path__, "rmb_peer."):
        __import__(module.name)


def test_with_a_fixture(rmb_service):
    pass
