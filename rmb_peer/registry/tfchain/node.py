"""A connection to one chain node: JSON-RPC with typed errors, and `SubstrateInterface` where metadata is needed.

Not thread-safe, except `abort`.
"""

import contextlib
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, nullcontext
from importlib import import_module
from typing import TYPE_CHECKING, Any

from rmb_peer.registry.tfchain.errors import NodeFailed, NodeRefused
from rmb_peer.registry.tfchain.node_socket import NodeSocket

if TYPE_CHECKING:
    from substrateinterface import SubstrateInterface

SS58_PREFIX = 42
"""The network number in tfchain's account addresses, which use Substrate's text format SS58.

It is hard-coded, because nodes do not report it (spec tfchain 1).
"""

HEX_HASH_CHARS = 2 + 2 * 32


class Node:
    """A blocking JSON-RPC connection to one chain node.

    Attributes:
        url: the node's URL.
        genesis: the hash of the genesis block, as `0x…`, which identifies the chain.
    """

    def __init__(
        self,
        url: str,
        *,
        open_s_max: float,
        clock: Callable[[], float] = time.monotonic,
        connecting: Callable[[str], AbstractContextManager[object]] = nullcontext,
    ) -> None:
        """Connect to the blockchain node at `url`, and fetch the hash of its first block, which identifies the chain.

        `open_s_max` is the timeout of each of these two steps. The first runs in the context `connecting(url)`.

        Raises:
            NodeFailed: the node is unusable.
        """
        import_module("rmb_peer.registry.tfchain.metadata")  # slow first import; keep it out of the timeout
        self.url = url
        with connecting(url):
            self._socket = NodeSocket(url, open_s_max=open_s_max, clock=clock)
        try:
            with library_failures():
                self._interface = _interface(self._socket)
            self._socket.limit(open_s_max)
            self.genesis = self.hash_at(0)
        except BaseException:
            self._socket.close()
            raise

    def limit(self, seconds: float | None) -> None:
        """Set a deadline, `seconds` from now, for all following requests together; `None` removes it."""
        self._socket.limit(seconds)

    def request(self, method: str, *params: Any) -> Any:
        """Send one JSON-RPC request and return its `result`.

        Raises:
            NodeRefused: the node returned an error.
            NodeFailed: no usable response.
        """
        with library_failures():
            answer = self._interface.rpc_request(method, list(params))
            return answer.get("result")

    def subscribe(self, method: str, params: list[Any], on_update: Callable[[Any, str], Any]) -> Any:
        """Start a JSON-RPC subscription, and pass each notification to `on_update` until it returns a value.

        Args:
            method: for example `chain_subscribeNewHeads`.
            params: its parameters.
            on_update: receives the notification's `params.result` and the subscription id, and may call `request`. Any
                result other than `None` ends the wait; it must unsubscribe by itself.

        Returns:
            the result of `on_update`.

        Raises:
            NodeRefused: the node returned an error.
            NodeFailed: no usable response, or the deadline has passed (see `limit`).
        """

        def handle(message: Any, _number: int, subscription: str) -> Any:
            return on_update(message["params"]["result"], subscription)

        with library_failures():
            return self._interface.rpc_request(method, params, result_handler=handle)

    def hash_at(self, number: int) -> str:
        """Return the hash of the block with this number.

        Raises:
            NodeFailed: no usable response, or no such block.
        """
        found = self.request("chain_getBlockHash", number)
        if not isinstance(found, str) or len(found) != HEX_HASH_CHARS:
            raise NodeFailed(f"it knows no block {number}")
        return found

    def spec_version(self) -> int:
        """Return the version of the chain's runtime (its upgradable on-chain code) at the newest block.

        The numbers that identify the runtime's modules (pallets) may differ between versions (spec tfchain 1).

        Raises:
            NodeRefused, NodeFailed: see `request`.
        """
        answer = self.request("state_getRuntimeVersion")
        version = answer.get("specVersion") if isinstance(answer, dict) else None
        if type(version) is not int:
            raise NodeFailed("it does not report its runtime version")
        return version

    def interface(self, block_hash: str | None = None) -> "SubstrateInterface":
        """Return the `substrate-interface` library's client for this node, ready to encode and decode chain data.

        It has the chain's type definitions (metadata) as of the block `block_hash`, by default the newest block.

        Raises:
            NodeRefused, NodeFailed: see `request`; also if the metadata cannot be decoded.
        """
        with library_failures():
            self._interface.init_runtime(block_hash=block_hash)
        return self._interface

    def close(self) -> None:
        """Close the connection."""
        self._socket.close()

    def abort(self) -> None:
        """Abort the connection. Safe to call from any thread."""
        self._socket.abort()


def _interface(socket: NodeSocket) -> "SubstrateInterface":
    from rmb_peer.registry.tfchain.metadata import CachingInterface, OwnTypes

    # No auto-discovery: it would select legacy types by the chain's self-reported name.
    return CachingInterface(
        websocket=socket, ss58_format=SS58_PREFIX, auto_discover=False, auto_reconnect=False, runtime_config=OwnTypes()
    )


@contextlib.contextmanager
def library_failures() -> Iterator[None]:
    """Convert exceptions from `substrate-interface` into `NodeFailed` and `NodeRefused`.

    The library does not validate responses, so a malformed one can raise almost any exception.
    """
    from substrateinterface.exceptions import SubstrateRequestException

    try:
        yield
    except (NodeFailed, NodeRefused):
        raise
    except SubstrateRequestException as error:
        raise _refusal(error.args[0] if error.args else None) from None
    except Exception as error:
        raise NodeFailed(f"it sent an answer that cannot be used ({type(error).__name__})") from error


def _refusal(payload: Any) -> NodeRefused:
    if not isinstance(payload, dict):
        return NodeRefused(0, str(payload)[:500])
    code = payload.get("code")
    texts = [str(payload[name]) for name in ("message", "data") if payload.get(name)]
    return NodeRefused(code if type(code) is int else 0, ": ".join(texts)[:500])
