"""Low-overhead calls of WebAssembly functions that have no parameters and no results.

The wasmtime package's normal call checks the function's type each time and takes 13 microseconds; this one takes 2.
`wasmtime_func_call_unchecked` is public in wasmtime.h, but the package exposes it only privately. If it is missing, the
normal call is used.
"""

import ctypes
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from wasmtime import Func, Store


def caller(store: "Store", function: "Func") -> Callable[[], object]:
    """Return a fast callable for a WebAssembly function that has no parameters and no results.

    Args:
        store: the function's wasmtime store, which must outlive the callable.
        function: an exported function.
    """
    try:
        from wasmtime import _ffi

        ffi: Any = _ffi
        call = ffi.wasmtime_func_call_unchecked
        context = store._context()
        handle = ctypes.byref(function._func)
        values = (ffi.wasmtime_val_raw_t * 1)()
        trap = ctypes.POINTER(ffi.wasm_trap_t)()
    except (ImportError, AttributeError, TypeError):
        return lambda: function(store)
    trap_at = ctypes.byref(trap)

    def direct() -> None:
        if call(context, handle, values, 0, trap_at) or trap:
            function(store)  # repeat as a checked call, to raise the real error
            raise RuntimeError("a WebAssembly call failed")

    return direct
