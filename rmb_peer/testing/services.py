"""Helpers that run a service under test behind one gateway of a local test network, and call it through the other."""

import os
import subprocess
import threading
from collections.abc import Callable, Generator, Sequence
from contextlib import ExitStack
from typing import Self

from rmb_peer.queues.database.redis_url import REDIS_VARIABLE
from rmb_peer.queues.keys import COMMAND_PREFIX, LOCAL_REPLIES, LOCAL_REQUESTS
from rmb_peer.sdk import Answer, Service, SyncClient
from rmb_peer.store.connection import ANSWER_S_MAX
from rmb_peer.store.library import open_synchronous_redis
from rmb_peer.testing.network import TestNetwork

CALL_S_MAX = 10.0
"""Default timeout for a call in a test."""

STOP_S_MAX = 10.0
"""Time that a service process has to exit after SIGTERM, before it is killed."""


class ServiceFailed(AssertionError):
    """The service under test has exited, so calls cannot succeed."""


class RunningService:
    """A handle for calling a service under test.

    Attributes:
        twin: the twin id of the service's gateway.
    """

    def __init__(self, client: SyncClient, twin: int, failure: Callable[[], str | None]) -> None:
        self.twin = twin
        self._client = client
        self._failure = failure

    def call(self, command: str, payload: object = b"", *, timeout_s: float = CALL_S_MAX) -> Answer:
        """Call the service through both gateways and the relay, and return its response.

        Raises:
            ServiceFailed: the service is no longer running.
            CallError: the service returned an error or timed out; see `rmb_peer.sdk`.
        """
        self._check_running()
        return self._client.call(self.twin, command, payload, timeout_s=timeout_s)

    def stream(
        self, command: str, payload: object = b"", *, timeout_s: float = CALL_S_MAX
    ) -> Generator[Answer, None, None]:
        """Call a command that responds in parts, and return a generator of them. Errors are as in `call`."""
        self._check_running()
        return self._client.stream(self.twin, command, payload, timeout_s=timeout_s)

    def _check_running(self) -> None:
        failure = self._failure()
        if failure is not None:
            raise ServiceFailed(failure)


class ServiceRunner:
    """A callable that starts services under test. As a context manager, it stops them all on exit."""

    def __init__(self, network: TestNetwork) -> None:
        self._network = network
        self._stack = ExitStack()
        self._client: SyncClient

    def __enter__(self) -> Self:
        """Create the client that calls the services."""
        self._stack.callback(self._delete_leftovers)
        self._client = self._stack.enter_context(SyncClient(self._network.a.redis_url))
        return self

    def __exit__(self, *_: object) -> None:
        """Cancel open streams, and stop the services."""
        self._client.close()
        self._stack.close()

    def __call__(self, service: Service | Sequence[str]) -> RunningService:
        """Start a service and return a handle for calling it.

        Args:
            service: a `Service`, or the command line of a program that reads its Redis URL from RMB_REDIS.
        """
        failure = self._run(service) if isinstance(service, Service) else self._start(service)
        return RunningService(self._client, self._network.b.twin, failure)

    def _run(self, service: Service) -> Callable[[], str | None]:
        ours = service.on(self._network.b.redis_url)
        errors: list[BaseException] = []

        def run() -> None:
            try:
                ours.run()
            except BaseException as error:  # noqa: BLE001 - reported to the test on its next call
                errors.append(error)

        thread = threading.Thread(target=run, name="rmb-service", daemon=True)
        thread.start()
        self._stack.callback(thread.join)
        self._stack.callback(ours.stop)
        return lambda: f"the service ended: {errors[0]!r}" if errors else None

    def _start(self, words: Sequence[str]) -> Callable[[], str | None]:
        program = subprocess.Popen(words, env=os.environ | {REDIS_VARIABLE: self._network.b.redis_url})  # noqa: S603

        def stop() -> None:
            program.terminate()
            try:
                program.wait(STOP_S_MAX)
            except subprocess.TimeoutExpired:
                program.kill()
                program.wait()

        self._stack.callback(stop)
        return lambda: None if program.poll() is None else f"{words[0]} ended with exit code {program.returncode}"

    def _delete_leftovers(self) -> None:
        """Delete unconsumed requests, so that they do not reach another test's service."""
        redis = open_synchronous_redis(self._network.b.redis_url, answer_s_max=ANSWER_S_MAX)
        with redis:
            kept = {LOCAL_REQUESTS.encode(), LOCAL_REPLIES.encode()}
            left = [key for key in redis.scan_iter(f"{COMMAND_PREFIX}*") if key not in kept]
            if left:
                redis.delete(*left)
