"""A minimal init process for containers.

The kernel ignores unhandled signals to PID 1 and makes it the parent of every orphan. A program started as PID 1 (by
Kubernetes, or `docker run` without `--init`) therefore forks and continues in the child, while PID 1 only forwards
signals and reaps zombies.
"""

import os
import signal

_FORWARDED = {
    *(signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGQUIT),
    *(signal.SIGUSR1, signal.SIGUSR2, signal.SIGWINCH),
}
_STDIN = 0


def leave_process_1() -> None:
    """If this process is PID 1, as in a container, fork and continue in the child; the parent stays as a minimal init.

    Call this before starting any thread.
    """
    if os.getpid() == 1:
        fork_below_init()


def fork_below_init() -> None:
    """Fork and return only in the child, which continues as the program.

    The parent stays as the container's init process: it forwards signals, reaps zombies, and exits with the child's
    exit code.
    """
    before = signal.pthread_sigmask(signal.SIG_BLOCK, {*_FORWARDED, signal.SIGCHLD})
    child = os.fork()
    if child:
        os._exit(_run_init(child))
    _take_terminal()
    signal.pthread_sigmask(signal.SIG_SETMASK, before)


def _take_terminal() -> None:
    """Move this process into its own process group, and make that the terminal's foreground group.

    Otherwise Ctrl-C would arrive twice: from the terminal, and forwarded by the parent (PID 1).
    """
    os.setpgid(0, 0)
    if os.isatty(_STDIN):
        before = signal.signal(signal.SIGTTOU, signal.SIG_IGN)  # tcsetpgrp would stop a background process
        try:
            os.tcsetpgrp(_STDIN, os.getpgrp())
        except OSError:
            pass  # not our controlling terminal
        finally:
            signal.signal(signal.SIGTTOU, before)


def _run_init(child: int) -> int:
    while True:
        number = signal.sigwait({*_FORWARDED, signal.SIGCHLD})
        if number != signal.SIGCHLD:
            os.kill(child, number)  # the PID stays valid, at least as a zombie, until it is reaped
            continue
        while True:
            ended, status = os.waitpid(-1, os.WNOHANG)
            if ended == child:
                code = os.waitstatus_to_exitcode(status)
                return code if code >= 0 else 128 - code
            if not ended:
                break
