"""What becomes of the program under `remaphore lock` after signals, on a terminal, and with `-n`."""

import asyncio
import os
import signal
import sys
from contextlib import suppress

import pytest

from tests.support.ports import CLOSED
from tests.support.processes import environment
from tests.support.remaphore import COMMAND, Nodes, Running, nats, open_gate
from tests.support.waiting import PATIENCE_S

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(sys.platform != "linux", reason="finds descendants in /proc"),
    pytest.mark.real_start,
]

FAMILY = "setsid sleep 300 & a=$!; b=$(setsid sleep 300 >&2 & echo $!); sleep 300 & echo $$ $a $b $!; wait"
"""Prints its process id and those of a child in another session, an orphan and an ordinary child."""


@pytest.fixture
async def nodes(tmp_path):
    async with nats(tmp_path) as server:
        yield Nodes(tmp_path, server.url, ["a"])


@pytest.fixture
def hold(nodes):
    """Start a script under the lock L, and return the process ids that it prints. Those that survive are killed."""
    handles = []

    async def start(script, *flags):
        holder = await lock(nodes, *flags, "--", "sh", "-c", script)
        await holder.prints(b"\n")
        pids = [int(word) for word in holder.out.split()]
        handles.extend(map(os.pidfd_open, pids))
        return holder, pids

    yield start
    for handle in handles:
        with suppress(ProcessLookupError):
            signal.pidfd_send_signal(handle, signal.SIGKILL)
        os.close(handle)


async def lock(nodes, *arguments):
    return await Running.start("lock", "L", "-c", str(nodes.path("a")), *arguments)


async def seen_by_next_holder(nodes, pids):
    """Return those of the processes that still run when the next holder's command does."""
    script = f"for p in {' '.join(map(str, pids))}; do grep -qs '^State:.[^Z]' /proc/$p/status && echo $p; done; true"
    ended = await (await lock(nodes, "--", "sh", "-c", script)).end()
    assert ended.code == 0, ended.err
    return [int(word) for word in ended.out.split()]


@pytest.mark.ci_rows("SIGTERM")
@pytest.mark.parametrize("name", ["SIGTERM", "SIGQUIT", "SIGUSR1", "SIGALRM", "SIGRTMIN", "SIGABRT", "SIGKILL"])
async def test_no_signal_leaves_a_process_beside_the_next_holder(nodes, hold, name):
    number, is_handled = getattr(signal, name), name not in ("SIGABRT", "SIGKILL")
    holder, pids = await hold(FAMILY, "--lease", "1h" if is_handled else "3s")
    holder.process.send_signal(number)
    assert await seen_by_next_holder(nodes, pids) == []
    assert (await holder.end()).code == (128 + number if is_handled else -number)


@pytest.mark.release
async def test_a_step_that_ignores_the_signal_is_killed_before_the_release(nodes, hold):
    holder, pids = await hold(
        """sh -c 'trap "" TERM; echo $$; exec sleep 300'; true""", "--lease", "1h", "--grace", "0.1s"
    )
    holder.process.terminate()
    assert await seen_by_next_holder(nodes, pids) == []
    ended = await holder.end()
    assert (ended.code, "killed 0.1s after" in ended.err) == (128 + signal.SIGTERM, True)


@pytest.mark.release
async def test_a_service_below_a_wrapper_gets_one_sigterm(hold, tmp_path):
    """The wrapper ends after the service has taken the first. SIGCONT follows where a second one would be sent."""
    (service := tmp_path / "service.py").write_text(
        "import os\nfrom signal import *\n"
        "pthread_sigmask(SIG_BLOCK, {SIGTERM, SIGCONT})\n"
        "print(os.getpid(), flush=True)\n"
        "sigwait({SIGTERM})\n"
        "os.kill(os.getppid(), SIGKILL)\n"
        "sigwait({SIGCONT})\n"
        "print('twice' if sigpending() else 'once')\n"
    )
    holder, _ = await hold(f"trap : TERM; {sys.executable} {service}; true", "--grace", "1h")
    holder.process.terminate()
    ended = await holder.end()
    assert (ended.out.split()[-1], "--grace" in ended.err) == (b"once", False)


@pytest.mark.release
async def test_a_stopped_holder_loses_its_program_with_the_lease(nodes, hold):
    holder, pids = await hold(FAMILY, "--lease", "3s")
    holder.process.send_signal(signal.SIGSTOP)
    try:
        assert await seen_by_next_holder(nodes, pids) == []
    finally:
        holder.process.send_signal(signal.SIGCONT)
    ended = await holder.end()
    assert (ended.code, "lock L is lost" in ended.err) == (3, True)


@pytest.mark.release
async def test_the_process_group_ends_with_a_killed_supervisor(nodes, hold):
    holder, (parent, *pids) = await hold("sleep 300 & echo $PPID $$ $!; wait", "--lease", "1h")
    os.kill(parent, signal.SIGKILL)
    assert await seen_by_next_holder(nodes, pids) == []
    assert (await holder.end()).code == 128 + signal.SIGKILL


@pytest.mark.release
async def test_a_program_that_ends_by_itself_may_leave_a_daemon(nodes, hold):
    holder, pids = await hold("sleep 300 >/dev/null 2>&1 & echo $!")
    assert (await holder.end()).code == 0
    assert await seen_by_next_holder(nodes, pids) == pids


@pytest.mark.release
async def test_the_program_starts_as_from_a_shell(nodes, tmp_path):
    """It leads its process group, has only the standard descriptors, and no signal is blocked or newly ignored."""
    script = "kill -0 -$$ && ls /proc/$$/fd && exec grep -E 'Sig(Blk|Ign)' /proc/self/status"
    plain = await asyncio.create_subprocess_exec("sh", "-c", script, stdout=asyncio.subprocess.PIPE, process_group=0)
    assert (await (await lock(nodes, "--", "sh", "-c", script)).end()).out == (await plain.communicate())[0] != b""
    (tmp_path / "data").touch(0o755)
    for text, code in (("exit $1", 42), ("#!/nonexistent", 127)):
        (tmp_path / "data").write_text(text + "\n")
        ended = await (await lock(nodes, "--", str(tmp_path / "data"), "42")).end()
        assert (ended.code, "No such file" in ended.err) == (code, code == 127)


@pytest.mark.release
async def test_n_does_not_wait_and_t_0_does(nodes, hold, tmp_path):
    os.mkfifo(gate := tmp_path / "gate")
    holder, _ = await hold(f"echo $$; read x < {gate}")
    waiting = await lock(nodes, "-t", "0", "--", "echo", "waited")
    rejected = await (await lock(nodes, "-n", "--", "echo", "ran")).end()
    assert (rejected.code, rejected.out, "is held by a on" in rejected.err) == (1, b"", True)
    await waiting.says("is held by a on")
    await open_gate(gate)
    assert ((await holder.end()).code, (await waiting.end()).out) == (0, b"waited\n")
    assert (await (await lock(nodes, "-n", "--", "echo", "ran")).end()).out == b"ran\n"


async def test_n_tells_an_offline_server_from_a_held_lock(tmp_path):
    nodes = Nodes(tmp_path, f"nats://127.0.0.1:{CLOSED}", ["a"])
    ended = await (await lock(nodes, "-n", "-t", "1s", "--", "true")).end()
    assert (ended.code, "whether lock L is free" in ended.err) == (3, True)


@pytest.fixture
async def terminal(nodes):
    """Run a shell script on a terminal, with a function `locked`. Each step waits for a text and then types keys."""
    ours, theirs = os.openpty()
    shown, loop = asyncio.StreamReader(), asyncio.get_running_loop()
    loop.add_reader(ours, lambda: shown.feed_data(os.read(ours, 4096)))

    async def run(script, *steps):
        locked = f'locked() {{ {" ".join(COMMAND)} lock L -c {nodes.path("a")} -- sh -c "$1"; }}'
        shell = await asyncio.create_subprocess_exec(
            *("setsid", "--ctty", "bash", "-c", f"{locked}; {script}"),
            **dict.fromkeys(("stdin", "stdout", "stderr"), theirs),
            env=environment(),
        )
        try:
            async with asyncio.timeout(PATIENCE_S):
                for text, keys in steps:
                    await shown.readuntil(text)
                    os.write(ours, keys)
                return await shell.wait()
        finally:
            if shell.returncode is None:
                shell.kill()
                await shell.wait()

    yield run
    loop.remove_reader(ours)
    os.close(ours)
    os.close(theirs)


@pytest.mark.release
async def test_the_program_gets_the_terminal_and_returns_it(terminal):
    program = "read a </dev/tty; echo got $a; read b; echo got $b; exec sleep 300"
    script = f"locked '{program}'; echo code $?; read c; echo got $c"
    ctrl_z, ctrl_c = b"\x1a", b"\x03"
    steps = [(b"got one", ctrl_z), (b"^Z", b"two\n"), (b"got two", ctrl_c), (b"code 130", b"three\n")]
    assert await terminal(f"echo begin; {script}", (b"begin", b"one\n"), *steps, (b"got three", b"")) == 0


@pytest.mark.release
async def test_a_background_job_has_no_terminal_that_could_stop_it(terminal):
    script = "set -m; locked 'stty sane && ! true </dev/tty' & wait $!"
    assert await terminal(script) == 0


@pytest.mark.release
async def test_a_program_whose_script_was_stopped_waits_for_the_terminal(terminal, tmp_path):
    os.mkfifo(gate := tmp_path / "gate")
    job = f"(locked 'echo begin; read x <{gate}; read a </dev/tty; echo got $a'; true)"
    script = f"set -m; {job}; echo >{gate}; read b; echo shell $b; fg"
    steps = [(b"begin", b"\x1a"), (b"use `fg`", b"one\n"), (b"shell one", b"two\n"), (b"got two", b"")]
    assert await terminal(script, *steps) == 0


@pytest.mark.release
async def test_ctrl_c_ends_the_calling_script(terminal):
    script = "locked 'echo begin; exec sleep 300'; exit 9"
    assert await terminal(script, (b"begin", b"\x03")) == -signal.SIGINT


@pytest.mark.release
async def test_the_program_inherits_descriptors(terminal):
    assert await terminal("locked 'read code <&7; exit $code' 7< <(echo 42)") == 42


@pytest.mark.release
async def test_nohup_protects_the_program(terminal):
    assert await terminal("trap '' HUP; locked 'kill -HUP $$; exit 42'") == 42


@pytest.mark.release
async def test_the_exit_code_survives_an_ignored_sigchld(terminal):
    assert await terminal("trap '' CHLD; locked 'exit 42'") == 42


async def test_a_file_that_is_not_executable_is_named_as_such(nodes, tmp_path):
    (tmp_path / "data").touch(0o644)
    ended = await (await lock(nodes, "--", str(tmp_path / "data"))).end()
    assert (ended.code, "not an executable file" in ended.err) == (127, True)
