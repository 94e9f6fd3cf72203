"""The gateway takes over the path of a socket only if nobody listens there."""

import os
from pathlib import Path
from tempfile import TemporaryDirectory

from rmb_peer.apps.listening import listen, remove_unused


def test_only_an_unused_socket_is_removed(tmp_path):
    with TemporaryDirectory() as directory:  # `tmp_path` may be too long for a socket
        path = Path(directory, "socket")
        with listen(str(path), os.getgid(), tmp_path):
            remove_unused(str(path), tmp_path)
            assert path.exists()
        remove_unused(str(path), tmp_path)
        assert not path.exists()
