"""A bucket on its way from origin to target."""

import json
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from tests.faults.bridges import traffic
from tests.faults.bridges.bridge import Bridge
from tests.faults.bridges.checker import Status
from tests.faults.bridges.copy_checker import CopyChecker, Version
from tests.faults.bridges.flows import Flow
from tests.faults.bridges.processes import Unavailable, retry
from tests.faults.bridges.s3_server import NotFound, Object

_LOCAL_KEY = "plain/0.bin"
"""With `overwrite = false`, the target's owner has an object under this key, which the origin uses too."""


class BucketFlow(Flow):
    """A bucket whose objects are created, overwritten and deleted.

    With `into`, the copy shares that bucket with others, and has the flow's name as its prefix.
    """

    def __init__(
        self, name: str, origin: Bridge, target: Bridge, seed: int, is_odd: bool, into: str = "", overwrite: bool = True
    ) -> None:
        super().__init__(name, origin, target, seed, is_odd)
        self.write_every_s = 4.0 if into else 2.0
        self.checker = CopyChecker(name)
        self.contents = {origin: {}, target: {}}
        self.places = {origin: (name, ""), target: (into, f"{name}/") if into else (name, "")}
        self.publication = ("publish.buckets", {"bucket": name, "readers": [target.twin]})
        settings = {"twin": origin.twin, "bucket": name, "overwrite": overwrite, "trash-days": 0}
        if into:
            settings |= {"local-bucket": into, "prefix": f"{name}/"}
        self.subscription = ("subscribe.buckets", settings)
        confirm = ("confirm", "--bucket", name, "--source", str(origin.twin))
        self.remedies = {"bridge confirm": confirm, "bridge check --repair": ("check", "--repair")}
        self._overwrites = overwrite
        self._changes = 0

    def install(self) -> None:
        super().install()
        self.change_copied_objects()
        if not self._overwrites:
            bucket, prefix = self.places[self.target]
            content = Object(b"written at the target", {"content-type": "text/plain"})
            retry(lambda: self.target.s3.put(bucket, prefix + _LOCAL_KEY, content))
            self.checker.local[_LOCAL_KEY] = content.digest

    def create(self, side: Bridge) -> None:
        retry(lambda: side.s3.create_bucket(self.places[side][0]))

    def delete(self, side: Bridge) -> None:
        with self.removing():
            retry(lambda: side.s3.delete_bucket(self.places[side][0]))

    @contextmanager
    def removing(self) -> Iterator[None]:
        """Allow all that is written until the end of the block to vanish from the target."""
        self.checker.is_removing = True
        yield
        with self.lock:
            self.checker.removable |= self.checker.published
            self.checker.is_removing = False

    def write(self) -> None:
        with self.writing:
            key = traffic.key(self._random, is_odd=self._is_odd)
            if self._random.random() < 0.15:
                self.remove(key)
            else:
                self.put(key, traffic.content(self._random, is_odd=self._is_odd))

    def put(self, key: str, content: Object | None = None) -> Version:
        """Try once to write an object, by default a small one with unique content."""
        with self.writing:
            content = content or Object(self._random.randbytes(200), {"content-type": "image/png"})
            self.checker.published.add((key, content.digest))
            with suppress(Unavailable):
                self.origin.s3.put(self.name, key, content)
                self.written += 1
        return key, content.digest

    def remove(self, key: str) -> None:
        """Try once to delete an object."""
        with self.writing, suppress(Unavailable):
            self.checker.removable |= {version for version in self.checker.published if version[0] == key}
            self.origin.s3.delete(self.name, key)
            self.written += 1

    def change_copied_objects(self) -> None:
        """Replace three objects, and delete one whose key is never used again, so that no later write hides it."""
        with self.writing:
            for number in self._random.sample(range(1, 6), 3):
                self.put(f"plain/{number}.bin")
            self.remove(f"once/{self._changes}")
            self._changes += 1
            self.put(f"once/{self._changes}")

    def note_lost_records(self) -> int:
        """After a restore, let the subscriber disown the objects that have no sidecar, and return their number."""
        server = self.target.s3
        bucket, prefix = self.places[self.target]
        unmarked = set()
        with suppress(NotFound):
            names = [key for key in server.etags(bucket, ".rhio/") if key.endswith(".rhio.json")]
            sidecars = []
            for name in names:
                with suppress(NotFound):  # a running bridge may delete it
                    sidecars.append(json.loads(server.get(bucket, name).body))
            marked = {(prefix + one["key"], one["etag"].strip('"')) for one in sidecars}
            for key, etag in server.etags(bucket, prefix).items():
                if not key.startswith(".rhio/") and (key, etag.strip('"')) not in marked:
                    with suppress(NotFound):
                        unmarked.add((key.removeprefix(prefix), server.get(bucket, key).digest))
        with self.lock:
            self.checker.restored |= unmarked
        return len(unmarked)

    def _status(self) -> Status:
        return self.target.bucket_status(self.name)

    def _read(self, side: Bridge, use_cache: bool):
        try:
            return side.s3.read(*self.places[side], use_cache=use_cache)
        except NotFound:
            if side is self.origin:
                raise  # a missing source bucket is an outage, not a request to delete the copy
            return {}
