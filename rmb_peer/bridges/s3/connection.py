"""The botocore client and thread pool of an `S3Store`. The client is replaced when credentials may have changed."""

import asyncio
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from rmb_peer.bridges.s3.login import S3Login

RENEW_S = 5.0
"""Minimum lifetime of a client whose credentials are rejected; creating a client takes about 0.1 s of CPU time."""


class Connection:
    """The botocore client and thread pool that an `S3Store` shares with its views.

    Attributes:
        login: the settings for the next client.
        threads: the pool that runs the requests.
        needs_md5: buckets that reject uploads without a checksum.
    """

    def __init__(self, login: S3Login, size: int) -> None:
        """Allow `size` concurrent requests. The client is created on first use."""
        self.login, self._size = login, size
        self.threads = ThreadPoolExecutor(size, "s3")
        self.needs_md5: set[str] = set()
        self._client: Any = None
        self._created_s = 0.0
        self._is_outdated = False
        self._creating = threading.Lock()  # each client takes 15 MB

    def client(self) -> Any:
        """Return the botocore client, creating it if it is missing or outdated. Running requests keep their client.

        Raises:
            BadS3Login: the client cannot be created.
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
        """Have the next request reload rejected credentials, unless they are in the settings or were just loaded."""
        if self.login.access_key is None and time.monotonic() - self._created_s >= RENEW_S:
            self._is_outdated = True

    async def close(self) -> None:
        """Release threads and sockets."""
        await asyncio.to_thread(self.threads.shutdown, cancel_futures=True)
        if self._client is not None:
            self._client.close()
