"""File and stream I/O, threading and progress reporting for the algorithms in `rmb_peer.bao.core`."""
