"""Scripts of tests that use the functions of the sender's queues."""

from rmb_peer.durable.scripts import lua


def on_queues(source: str) -> str:
    return lua.assemble(f"--@include lib/queue.lua\nreturn run(function()\n{source}\nend)")
