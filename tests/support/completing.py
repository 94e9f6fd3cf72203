"""The tab key, as fish reports it to `rmb-peer completion`."""

from pathlib import Path
from tempfile import NamedTemporaryFile
from unittest.mock import patch

from rmb_peer.cli import main
from tests.support.processes import run_here


async def completed(typed, redis_url=""):
    """Return the offers for `rmb-peer TYPED`: each is a word, or a word, a tab and a description."""
    line = f"rmb-peer {typed}"
    # argcomplete would take over this process's file descriptor 9.
    with NamedTemporaryFile("r") as output, patch("argcomplete.CompletionFinder._init_debug_stream"):
        env = {
            "RMB_REDIS": redis_url,
            "COMP_LINE": line,
            "COMP_POINT": str(len(line)),
            "_ARGCOMPLETE": "1",
            "_ARGCOMPLETE_SHELL": "fish",
            "_ARGCOMPLETE_DFS": "\t",
            "_ARGCOMPLETE_IFS": "\n",
            "_ARGCOMPLETE_SUPPRESS_SPACE": "1",
        }
        with Path(output.name).open("w") as stream, patch("os.fdopen", return_value=stream):
            ended = await run_here(main, "completion", "words", env=env)
        assert (ended.code, ended.err) == (0, "")
        return [offer.rstrip("\t") for offer in output.read().splitlines()]
