"""A cache of the blockchain's decoded runtime metadata, which describes its data types and calls.

Decoding takes over a second, so all connections share the cache. It is keyed by the metadata's hash.

This module imports `substrate-interface`, so it is loaded only when a node is connected.
"""

import hashlib
import threading
from typing import Any

from scalecodec import base, types
from scalecodec.base import RuntimeConfigurationObject, ScaleBytes
from scalecodec.type_registry import load_type_registry_preset
from substrateinterface import SubstrateInterface

from rmb_peer.runtime.lru import Lru

REMEMBERED_MAX = 4
"""Maximum number of chain runtime versions whose decoded metadata is cached; each takes tens of megabytes.

That is enough for the versions before and after a runtime upgrade, with some to spare.
"""

_known: Lru[bytes, Any] = Lru(REMEMBERED_MAX)
_lock = threading.Lock()  # held while decoding, so that two threads do not decode the same metadata


class OwnTypes(RuntimeConfigurationObject):  # type: ignore[misc, unused-ignore] # without type information
    """A replacement for the type registry of the library `scalecodec`, which avoids a memory leak.

    A type registry holds the classes that decode SCALE, the blockchain's binary encoding. This one starts with only the
    library's built-in classes. The default one also adopts every class that other registries have generated. Those
    classes keep their registries alive, so each connection would leak its types and slow down the next.
    """

    @classmethod
    def all_subclasses(cls, class_: type) -> set[type]:
        """Return the subclasses of `class_` that `scalecodec` defines, excluding those generated at run time."""
        written = (*vars(base).values(), *vars(types).values())
        return {one for one in written if isinstance(one, type) and class_ in one.__mro__[1:]}


class CachingInterface(SubstrateInterface):  # type: ignore[misc, unused-ignore] # without type information
    """A chain client (`SubstrateInterface`) that caches the decoded metadata, the chain's description of its types."""

    def get_block_metadata(self, block_hash: str | None = None, decode: bool = True) -> Any:
        """Fetch the blockchain's description of its data types (runtime metadata) as of a block.

        The decoded form is cached, so the same metadata is not decoded again.
        """
        answer = super().get_block_metadata(block_hash, decode=False)
        return _decoded(answer["result"]) if decode else answer


def _decoded(text: str) -> Any:
    digest = hashlib.blake2b(text.encode()).digest()
    with _lock:
        found = _known.get(digest)
        if found is None:
            # Metadata resolves its types in the registry that decoded it. A connection's registry is rebuilt when the
            # runtime changes, so cached metadata gets its own.
            registry = OwnTypes(implements_scale_info=True)
            registry.update_type_registry(load_type_registry_preset("core"))
            found = registry.create_scale_object("MetadataVersioned", data=ScaleBytes(text))
            found.decode()
            registry.add_portable_registry(found)
            _known.put(digest, found)
        return found
