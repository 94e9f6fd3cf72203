"""rmb-peer: a message gateway that takes JSON from Redis lists and sends it to peers, signed and encrypted."""

import sys
from types import SimpleNamespace

__version__ = "0.10.0"
__all__ = ["__version__"]


def _find_former(name, path=None, target=None):  # type: ignore[no-untyped-def] # to import its types would take time
    """Return the import spec for the former name of a module that has moved, or None.

    Python tries this finder last, so it does not slow down other imports. In rmb-peer-client, it also explains why a
    module is missing.
    """
    if not name.startswith(("rmb_peer.", "relay.")):
        return None
    from rmb_peer.runtime.distribution import FULL_PACKAGE_NEEDED, is_client_only
    from rmb_peer.runtime.former_names import find_former

    spec = find_former(name)
    if spec is None and name.startswith("rmb_peer.") and is_client_only():
        raise ModuleNotFoundError(f"No module named {name!r}: {FULL_PACKAGE_NEEDED}", name=name)
    return spec


sys.meta_path.append(SimpleNamespace(find_spec=_find_former))
