"""rmb-peer: a message gateway that takes JSON from Redis lists and sends it to peers, signed and encrypted."""

import sys
from types import SimpleNamespace

__version__ = "0.12.0"
__all__ = ["__version__"]


def _explain_missing(name, path=None, target=None):  # type: ignore[no-untyped-def] # to import its types would take time
    """In rmb-peer-client, say why a module is missing. Python tries this finder last, so it slows no other import."""
    if name.startswith("rmb_peer."):
        from rmb_peer.runtime.distribution import FULL_PACKAGE_NEEDED, is_client_only

        if is_client_only():
            raise ModuleNotFoundError(f"No module named {name!r}: {FULL_PACKAGE_NEEDED}", name=name)


sys.meta_path.append(SimpleNamespace(find_spec=_explain_missing))
