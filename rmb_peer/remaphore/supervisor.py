"""The parent process of the program that `remaphore lock` runs. It ends that program if `remaphore` cannot.

`supervised.py` starts this file as a script, without site packages, so it imports only the standard library. Its
arguments are a socket's descriptor, the first deadline, the seconds for which children may outlive an interrupted
program, the program's path and its command line.

On the socket, `remaphore` sends deadlines in monotonic seconds, one per line. When the latest has passed or the socket
closes, the program and its descendants are killed. The supervisor sends the lines `pid N`, `error TEXT`, `expired`,
`killed` (children) and `foreign` (it waits for another user's processes). It exits with the program's exit code, as a
shell would report it.

The program leads a process group, which the supervisor joins so that it sees every signal to that group.
"""

import ctypes
import errno
import fcntl
import os
import select
import signal
import sys
import termios
import time
from contextlib import suppress

STOPPING = (signal.SIGTSTP, signal.SIGTTIN, signal.SIGTTOU)

_TERMINATING = "HUP INT QUIT TERM USR1 USR2 ALRM VTALRM PROF XCPU"
_TERMINATING_ON_LINUX = "IO PWR STKFLT"
_POLL_S = 0.05
_RESUME_S = 1.0  # a program that handles a stop signal stops itself a moment later
_PR_SET_PDEATHSIG = 1
_PR_SET_CHILD_SUBREAPER = 36
_NOT_STARTED = 127
_STDERR = 2


def terminating_signals() -> list[int]:
    """Return the signals that would end this process and can be handled. Those that report a crash are left out."""
    names = _TERMINATING.split()
    real_time = range(0)
    if sys.platform == "linux":
        names = names + _TERMINATING_ON_LINUX.split()
        real_time = range(signal.SIGRTMIN, signal.SIGRTMAX + 1)
    numbers = [getattr(signal, f"SIG{name}") for name in names if hasattr(signal, f"SIG{name}")]
    return [number for number in (*numbers, *real_time) if signal.getsignal(number) is not signal.SIG_IGN]


class _Terminal:
    """The controlling terminal. The program gets it on first use, so that a pipeline or script keeps it otherwise.

    A program that starts in the background has none, so that it cannot be stopped while it holds the lock.
    """

    def __init__(self) -> None:
        self._owner = os.getpgid(os.getppid())
        self._fd = -1
        with suppress(OSError):
            self._fd = os.open("/dev/tty", os.O_RDWR | os.O_NONBLOCK)
            if os.tcgetpgrp(self._fd) != self._owner:
                fcntl.ioctl(self._fd, termios.TIOCNOTTY)

    def lend(self, group: int) -> bool:
        """Put `group` in the foreground. Return False if it must wait, because `remaphore` is in the background."""
        with suppress(OSError):  # there is no terminal to wait for
            if os.tcgetpgrp(self._fd) not in (self._owner, group):
                return False
            self._give(group)
        return True

    def take_back(self, group: int) -> None:
        with suppress(OSError):
            if os.tcgetpgrp(self._fd) == group:
                self._give(self._owner)

    def _give(self, group: int) -> None:
        before = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTTOU})
        try:
            os.tcsetpgrp(self._fd, group)
        finally:
            signal.pthread_sigmask(signal.SIG_SETMASK, before)


class _Supervisor:
    def __init__(self, channel: int, deadline_s: float, grace_s: float) -> None:
        self._grace_s = grace_s
        self._channel = channel
        self._deadline_s = deadline_s
        self._unread = b""
        self._terminal = _Terminal()
        self._terminating = terminating_signals()
        self._signals, wakeup = os.pipe()
        os.set_inheritable(channel, False)
        os.set_blocking(wakeup, False)
        signal.set_wakeup_fd(wakeup, warn_on_full_buffer=False)
        self._pid = 0
        self._code: int | None = None
        self._interrupted_by: set[int] = set()
        self._wants_terminal = False
        self._resume_until_s = 0.0
        self._alarmed: set[int] = set()
        self._reported_outcome = ""

    def start(self, path: str, command: list[str]) -> None:
        handled = [*self._terminating, *STOPPING, signal.SIGCHLD]
        before = signal.pthread_sigmask(signal.SIG_BLOCK, handled)
        for number in handled:
            signal.signal(number, lambda *_: None)
        _prctl(_PR_SET_CHILD_SUBREAPER, 1)  # orphaned descendants become children of this process
        gate, opener = os.pipe()
        self._pid = os.fork()
        if self._pid == 0:
            try:
                _prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
                os.close(opener)
                for number in (*handled, signal.SIGPIPE, signal.SIGXFSZ):  # Python ignores the last two
                    signal.signal(number, signal.SIG_DFL)
                signal.pthread_sigmask(signal.SIG_SETMASK, before)
                if os.read(gate, 1):
                    _execute(path, command)
            except OSError as error:
                self._report(f"error {error.strerror}")
            finally:
                os._exit(_NOT_STARTED)
        os.setpgid(self._pid, self._pid)
        os.setpgid(0, self._pid)
        signal.pthread_sigmask(signal.SIG_SETMASK, before)
        self._report(f"pid {self._pid}")
        os.write(opener, b"1")

    def run(self) -> int:
        """Wait for the program, end what must not outlive the lock, and return the exit code."""
        while self._code is None and self._is_held():
            now_s = time.monotonic()
            self._wait(_POLL_S if self._wants_terminal or now_s < self._resume_until_s else self._deadline_s - now_s)
            self._resume()
        os.setpgid(0, 0)
        self._wait(0)  # a signal to the group may have ended the program before it was read here
        if self._code is None and self._deadline_s:
            self._report("expired")
        if self._code is None or self._code < 0 or self._interrupted_by:
            self._end_all()
        self._terminal.take_back(self._pid)
        code = -signal.SIGKILL if self._code is None else self._code
        return code if code >= 0 else 128 - code

    def _is_held(self) -> bool:
        if time.monotonic() >= self._deadline_s:
            self._wait(0)  # a later deadline may be unread
        return time.monotonic() < self._deadline_s

    def _wait(self, timeout_s: float) -> None:
        """Wait for signals and deadlines, and note them."""
        sources = [self._signals, self._channel] if self._deadline_s else [self._signals]
        ready = select.select(sources, [], [], max(0.0, timeout_s))[0]
        if self._channel in ready:
            received = b""
            with suppress(ConnectionError):
                received = os.read(self._channel, 65536)
            *lines, self._unread = (self._unread + received).split(b"\n")
            self._deadline_s = max([self._deadline_s, *map(float, lines)]) if received else 0.0
        for number in os.read(self._signals, 4096) if self._signals in ready else b"":
            if number in self._terminating:
                self._interrupted_by.add(number)
                if self._wants_terminal:  # a stopped process gets no other signal
                    self._signal_group(signal.SIGCONT)
            elif number == signal.SIGTSTP:
                self._resume_until_s = time.monotonic() + _RESUME_S
            elif number in STOPPING and not self._wants_terminal and not self._lend_terminal():
                self._wants_terminal = True
                _say("the command holds the lock and waits for the terminal: use `fg`")
        self._reap()

    def _lend_terminal(self) -> bool:
        if lent := self._terminal.lend(self._pid):
            self._resume_until_s = time.monotonic() + _RESUME_S
        return lent

    def _resume(self) -> None:
        """Continue a program that the terminal has stopped. After Ctrl-Z it would hold the lock and do nothing."""
        if self._wants_terminal:
            self._wants_terminal = not self._lend_terminal()
        if time.monotonic() < self._resume_until_s:
            self._signal_group(signal.SIGCONT)

    def _reap(self) -> bool:
        """Collect the children that have ended, and return whether any is left."""
        with suppress(ChildProcessError):
            while (ended := os.waitpid(-1, os.WNOHANG))[0]:
                if ended[0] == self._pid:
                    self._code = os.waitstatus_to_exitcode(ended[1])
            return True
        return False

    def _end_all(self) -> None:
        """End the program's process group and descendants, and wait until none is left."""
        kill_s = time.monotonic() + self._grace_s
        has_killed_overdue = False
        if self._is_held():
            # Many services take a second SIGTERM as the order to stop at once.
            self._signal_all(signal.SIGTERM, skips_group=signal.SIGTERM in self._interrupted_by)
            self._signal_all(signal.SIGCONT)
        while self._reap() or self._signal_group(0):
            is_overdue = time.monotonic() >= kill_s
            if is_overdue or not self._is_held():
                has_killed_overdue |= self._kill_all() and is_overdue
            self._wait(_POLL_S)
        if has_killed_overdue:
            self._report("killed")

    def _kill_all(self) -> bool:
        """Kill what this user may kill. Return false if only `sudo` and other users' processes are left.

        `sudo` is spared, because only it can end its command. SIGALRM is its timeout: it then sends the command SIGHUP
        and SIGTERM, and SIGKILL two seconds later.
        """
        names = {pid: name for pid, _, name in _descendants()}
        foreign = [pid for pid in names if _is_foreign(pid)]
        if not foreign:
            self._signal_all(signal.SIGKILL)
            return not self._reported_outcome  # otherwise, only an exiting `sudo` can be left
        own = [pid for pid, name in names.items() if name != b"sudo" and pid not in foreign]
        _signal_each(own, signal.SIGKILL)
        outcome = "the lock stays held until they end"
        if not self._is_held():
            outcome = "those that sudo does not end may run beside the next holder. Use `sudo remaphore lock`"
            sudos = [pid for pid, name in names.items() if name == b"sudo" and pid not in self._alarmed]
            _signal_each(sudos, signal.SIGALRM)
            _signal_each(sudos, signal.SIGCONT)
            self._alarmed.update(sudos)
        if outcome != self._reported_outcome:
            self._reported_outcome = outcome
            self._report("foreign")
            _say(f"cannot kill another user's processes ({', '.join(map(str, foreign))}): {outcome}")
        return bool(own)

    def _signal_all(self, number: int, *, skips_group: bool = False) -> None:
        outside = [pid for pid, group, _ in _descendants() if group != self._pid]
        if not skips_group:
            self._signal_group(number)
        _signal_each(outside, number)

    def _signal_group(self, number: int) -> bool:
        with suppress(ProcessLookupError, PermissionError):  # macOS gives EPERM for zombies
            os.killpg(self._pid, number)
            return True
        return False

    def _report(self, line: str) -> None:
        with suppress(OSError):  # `remaphore` is gone
            os.write(self._channel, f"{line}\n".encode())


def _execute(path: str, command: list[str]) -> None:
    """Replace this process with the program. Like execvp(3), pass a file without `#!` to the shell."""
    try:
        os.execv(path, command)  # noqa: S606
    except OSError as error:
        if error.errno != errno.ENOEXEC:
            raise
        os.execv("/bin/sh", ["sh", path, *command[1:]])  # noqa: S606


def _say(text: str) -> None:
    before = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTTOU})  # for `stty tostop`
    with suppress(OSError):
        os.write(_STDERR, f"remaphore: {text}\n".encode())
    signal.pthread_sigmask(signal.SIG_SETMASK, before)


def _signal_each(pids: list[int], number: int) -> None:
    for pid in pids:
        with suppress(ProcessLookupError, PermissionError):
            os.kill(pid, number)


def _is_foreign(pid: int) -> bool:
    try:
        os.kill(pid, 0)
    except OSError as error:
        return isinstance(error, PermissionError)
    return False


def _descendants() -> list[tuple[int, int, bytes]]:
    """Return the id, process group and name of each descendant, parents first. Only Linux lists them."""
    children: dict[int, list[tuple[int, int, bytes]]] = {}
    with suppress(OSError):
        for name in filter(str.isdigit, os.listdir("/proc")):  # noqa: PTH208 - pathlib is slow to import
            with suppress(OSError, ValueError), open(f"/proc/{name}/stat", "rb") as file:  # noqa: PTH123
                program, _, fields = file.read().partition(b"(")[2].rpartition(b")")
                _, parent, group = fields.split()[:3]
                children.setdefault(int(parent), []).append((int(name), int(group), program))
    found = children.pop(os.getpid(), [])
    for pid, _, _ in found:
        found += children.pop(pid, [])
    return found


def _prctl(option: int, value: int) -> None:
    if sys.platform == "linux":
        ctypes.CDLL(None).prctl(option, value, 0, 0, 0)


if __name__ == "__main__":
    _supervisor = _Supervisor(int(sys.argv[1]), float(sys.argv[2]), float(sys.argv[3]))
    _supervisor.start(sys.argv[4], sys.argv[5:])
    sys.exit(_supervisor.run())
