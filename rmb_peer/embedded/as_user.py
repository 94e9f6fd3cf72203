"""A script with which root starts a server as another user: `as_user.py USER,GROUP[,GROUP...] PROGRAM [ARGUMENT...]`.

uvloop can change the user neither through an argument nor in `preexec_fn`. Only the standard library is available here.
"""

import ctypes
import os
import signal
import sys

_PR_SET_PDEATHSIG = 1

if __name__ == "__main__":
    user, group, *groups = map(int, sys.argv[1].split(","))
    words = sys.argv[2:]
    program = os.open(words[0], os.O_RDONLY)  # the user may be unable to reach its path
    os.setgroups(groups)
    os.setgid(group)
    os.setuid(user)
    if sys.platform == "linux":  # the change of user has cleared it
        ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, signal.SIGTERM, 0, 0, 0)
    os.execve(words[0] if os.access(words[0], os.X_OK) else program, words, os.environ)  # noqa: S606
