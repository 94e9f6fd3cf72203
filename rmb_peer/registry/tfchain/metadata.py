"""Caches decoded metadata across connections, by the hash of its bytes: decoding takes more than a second.

This module imports the library, so it is loaded only when a node is connected.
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
"""Runtimes whose metadata is kept: before and after an upgrade, and some to spare; a few tens of megabytes each."""

_known: Lru[bytes, Any] = Lru(REMEMBERED_MAX)
_lock = threading.Lock()  # held while decoding: two threads that need the same do it once


class OwnTypes(RuntimeConfigurationObject):  # type: ignore[misc, unused-ignore] # without type information
    """A registry of types that begins with those of the library alone.

    The library's also takes every class that other registries have made. These keep their registries alive, so
    connections would leave their types behind, and make the next one slower.
    """

    @classmethod
    def all_subclasses(cls, class_: type) -> set[type]:
        """Those that are written in the library."""
        written = (*vars(base).values(), *vars(types).values())
        return {one for one in written if isinstance(one, type) and class_ in one.__mro__[1:]}


class RememberingInterface(SubstrateInterface):  # type: ignore[misc, unused-ignore] # without type information
    """`SubstrateInterface`, except that metadata seen before is not decoded again."""

    def get_block_metadata(self, block_hash: str | None = None, decode: bool = True) -> Any:
        """As in the library, with a cache."""
        answer = super().get_block_metadata(block_hash, decode=False)
        return _decoded(answer["result"]) if decode else answer


def _decoded(text: str) -> Any:
    digest = hashlib.blake2b(text.encode()).digest()
    with _lock:
        found = _known.get(digest)
        if found is None:
            # Metadata looks its own types up in the registry that it was decoded with. That of a connection is filled
            # anew when the runtime changes, so this gets one of its own.
            registry = OwnTypes(implements_scale_info=True)
            registry.update_type_registry(load_type_registry_preset("core"))
            found = registry.create_scale_object("MetadataVersioned", data=ScaleBytes(text))
            found.decode()
            registry.add_portable_registry(found)
            _known.put(digest, found)
        return found
