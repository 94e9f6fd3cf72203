"""What must act at an exit or a fork has registered for it."""

import atexit
import gc
import os
import runpy
import signal
import threading
from unittest.mock import MagicMock

import pytest

from rmb_peer.runtime.processes.command import exit_quickly
from rmb_peer.sdk import background_loop, child_signals, forks, interpreter_exit
from rmb_peer.sdk.client import Client
from rmb_peer.sdk.sync import SyncClient
from rmb_peer.store import watch


@pytest.mark.parametrize("kind", [Client, SyncClient])
def test_a_client_is_told_of_a_fork(kind):
    client = kind("redis://127.0.0.1:1")  # it connects on first use
    assert client in forks._alive


def test_the_shared_loop_is_told_of_a_fork():
    assert background_loop._SHARED in forks._alive


@pytest.fixture
def hooks(monkeypatch):
    """Records the hooks in place of the interpreter, from which a hook for forks cannot be removed."""
    hooks = MagicMock()
    monkeypatch.setattr(atexit, "register", hooks.at_exit)
    monkeypatch.setattr(atexit, "unregister", hooks.not_at_exit)
    monkeypatch.setattr(threading, "_register_atexit", hooks.before_threads_end)
    monkeypatch.setattr(os, "register_at_fork", hooks.at_fork)
    return hooks


@pytest.mark.parametrize(("module", "hook"), [(forks, "notice"), (watch, "_forget_after_fork")])
def test_a_module_resets_its_state_in_a_forked_child(module, hook, hooks):
    names = runpy.run_path(module.__file__)
    hooks.at_fork.assert_called_once_with(after_in_child=names[hook])


def test_the_shared_loop_halts_at_exit_after_a_check_for_a_fork(hooks):
    names = runpy.run_path(background_loop.__file__)
    in_order = [call.args[0] for call in reversed(hooks.at_exit.call_args_list)]
    assert in_order == [forks.notice, names["_SHARED"].halt]


def test_a_service_resets_its_signals_in_a_forked_child(hooks, monkeypatch):
    monkeypatch.setattr(child_signals, "_service_handlers", handlers := [])
    child_signals.reset_signals_in_children()
    assert handlers == [signal.getsignal(signal.SIGTERM)]
    assert set(hooks.at_fork.call_args.kwargs) == {"before", "after_in_parent", "after_in_child"}


async def test_a_service_finishes_its_work_at_exit(hooks):
    with interpreter_exit.finished_at_exit(MagicMock(), MagicMock(), 1.0, needs_threads=False):
        hooks.before_threads_end.assert_called_once_with(interpreter_exit._finish)
        hooks.at_exit.assert_called_once_with(interpreter_exit._finish)


def test_a_client_that_reads_a_stream_stops_its_loop_at_exit(hooks):
    client = MagicMock(_stops_at_exit=False, _closed=False)
    client._wait.return_value = None
    assert list(SyncClient._parts(client, MagicMock(), 1.0)) == []
    hooks.at_exit.assert_called_once_with(client._stop_loop)


def test_a_command_collects_no_garbage_at_exit(hooks):
    exit_quickly()
    hooks.at_exit.assert_called_once_with(gc.freeze)
