"""The botocore client of a store and its threads. The client is replaced when credentials may have changed."""

import asyncio
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from rmb_peer.bridges.s3.login import S3Login

RENEW_S = 5.0
"""Shortest life of a client whose login is rejected; creating one takes about 0.1 s of processor time."""


class Connection:
    """Shared by a store and its views.

    Attributes:
        login: used for the next client.
        threads: run the requests.
        needs_md5: buckets that reject uploads without a checksum.
    """

    def __init__(self, login: S3Login, size: int) -> None:
        """Allow `size` requests at a time; the client is created with the first."""
        self.login, self._size = login, size
        self.threads = ThreadPoolExecutor(size, "s3")
        self.needs_md5: set[str] = set()
        self._client: Any = None
        self._created_s = 0.0
        self._is_outdated = False
        self._creating = threading.Lock()  # each client takes 15 MB

    def client(self) -> Any:
        """Return the current client. Requests in progress finish on the one that they have.

        Raises:
            BadS3Login: none can be created.
        """
        with self._creating:
            if self._client is None or self._is_outdated:
                self._client, self._is_outdated = None, False
                self._client, self._created_s = self.login.client(self._size), time.monotonic()
            return self._client

    def use_login(self, login: S3Login) -> None:
        """Create a new client for the next request, unless the login is the same and refers to no file."""
        self._is_outdated |= login != self.login or login.access_key is None or login.ca is not None
        self.login = login

    def rejected(self) -> None:
        """Read the credentials again, unless they are part of the login or were read a moment ago."""
        if self.login.access_key is None and time.monotonic() - self._created_s >= RENEW_S:
            self._is_outdated = True

    async def close(self) -> None:
        """Release threads and sockets."""
        await asyncio.to_thread(self.threads.shutdown, cancel_futures=True)
        if self._client is not None:
            self._client.close()
