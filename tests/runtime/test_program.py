"""Running a program once: where its output goes, and that nothing of it is left."""

import asyncio
import os
import signal
import sys
import time
from contextlib import suppress
from pathlib import Path

import pytest
import uvloop

from rmb_peer.runtime.processes import program
from rmb_peer.runtime.processes.program import run
from tests.support.waiting import NEVER_S, PATIENCE_S, until

SHELL = ("/bin/sh", "-c")
PATH = {b"PATH": b"/usr/bin:/bin"}


async def test_both_outputs_in_the_order_of_writing() -> None:
    """Without a place for errors they go to the output."""
    written = bytearray()
    code = await run([*SHELL, "echo a; echo b >&2; echo c; exit 3"], PATH, written.extend, stop=asyncio.Event())
    assert (code, bytes(written)) == (3, b"a\nb\nc\n")


async def test_payload_in_output_and_errors_apart() -> None:
    """Standard input is the payload; standard error has its own place."""
    output, errors = bytearray(), bytearray()
    code = await run(
        [*SHELL, "cat; echo e >&2"], PATH, output.extend, errors.extend, stop=asyncio.Event(), payload=b"x" * 200_000
    )
    assert (code, len(output), bytes(errors)) == (0, 200_000, b"e\n")


@pytest.mark.parametrize("how", ["stopped", "cancelled"])
async def test_nothing_is_left(how: str, tmp_path: Path) -> None:
    """A child in the background ends with the program, when that is stopped or cancelled."""
    stop = asyncio.Event()
    script = f"sleep 600 & echo $! > {tmp_path}/new; mv {tmp_path}/new {tmp_path}/pid; wait"
    running = asyncio.ensure_future(run([*SHELL, script], PATH, bytearray().extend, stop=stop))
    await until(lambda: (tmp_path / "pid").exists())
    if how == "stopped":
        stop.set()
    else:
        running.cancel()
    await asyncio.wait({running}, timeout=PATIENCE_S)
    assert running.done()
    child = int((tmp_path / "pid").read_text())
    await until(lambda: not _runs(child))


async def test_nothing_is_left_of_a_program_that_is_cancelled_at_its_start(tmp_path) -> None:
    os.mkfifo(pid := tmp_path / "pid")
    script = f"sleep 600 & echo $! > {pid}; wait"
    running = asyncio.ensure_future(run([*SHELL, script], PATH, len, stop=asyncio.Event()))
    await asyncio.sleep(0)  # its first step starts the program
    child = int(pid.read_text())  # blocks the event loop
    running.cancel()
    await asyncio.wait({running})
    await until(lambda: not _runs(child))


async def test_a_filter_that_is_waited_for_completes_the_output() -> None:
    written = bytearray()
    command = [*SHELL, "head -c 1000000 /dev/zero | cat & wait"]
    code = await run(command, PATH, written.extend, stop=asyncio.Event())
    assert (code, len(written)) == (0, 1_000_000)


@pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")
@pytest.mark.parametrize("is_cancelled", [True, False])
async def test_only_an_interrupted_program_takes_its_other_process_groups_along(is_cancelled, tmp_path) -> None:
    step = "timeout 600 sh -c 'echo $$ > new; mv new pid; exec sleep 600' > /dev/null 2>&1 &"
    script = f"cd {tmp_path}; {step} {'wait' if is_cancelled else 'until [ -e pid ]; do :; done'}"
    running = asyncio.ensure_future(run([*SHELL, script], PATH, len, stop=asyncio.Event()))
    await until(lambda: (tmp_path / "pid").exists())
    child = int((tmp_path / "pid").read_text())
    if is_cancelled:
        running.cancel()
    await asyncio.wait({running})
    if not is_cancelled:
        assert _runs(child)
        os.kill(child, signal.SIGKILL)
    await until(lambda: not _runs(child))


async def test_children_may_be_waited_for() -> None:
    """The run is over when nobody holds the output any more."""
    written = bytearray()
    script = "(sleep 0.3; echo late) & echo early"
    assert await run([*SHELL, script], PATH, written.extend, stop=asyncio.Event()) == 0
    assert bytes(written) == b"early\nlate\n"


@pytest.mark.parametrize("ends_with_us", [False, True])
@pytest.mark.parametrize("is_cancelled", [False, True])
async def test_the_child_of_a_finished_program_outlives_a_stop(is_cancelled, ends_with_us, tmp_path, monkeypatch):
    exited, stop, written = asyncio.Event(), asyncio.Event(), bytearray()
    on_exit = program._Watcher.process_exited
    monkeypatch.setattr(program._Watcher, "process_exited", lambda self: (on_exit(self), exited.set()))
    monkeypatch.setattr(program, "PIPE_GRACE_S", 0)
    child = "until [ -e go ]; do sleep 0.01; done; head -c 1000000 /dev/zero && touch done"
    command = [*SHELL, f"cd {tmp_path}; ({child}) & echo $!"]
    running = asyncio.create_task(run(command, PATH, written.extend, stop=stop, ends_with_us=ends_with_us))
    await until(lambda: exited.is_set() and written)
    (running.cancel if is_cancelled else stop.set)()
    await asyncio.wait({running}, timeout=PATIENCE_S)
    (tmp_path / "go").touch()
    assert running.cancelled() or running.result() == 0
    await until(lambda: not _runs(int(written)))
    assert (tmp_path / "done").exists() is not ends_with_us


@pytest.mark.parametrize("new_loop", [asyncio.SelectorEventLoop, uvloop.new_event_loop])
def test_no_ending_leaves_a_descriptor_or_a_zombie(new_loop, caplog) -> None:
    payload = os.urandom(1_000_000)

    async def output_of(script: str, limit_s: float = PATIENCE_S) -> bytes:
        output, pid = bytearray(), bytearray()
        command, stop = [*SHELL, f"echo $$ >&2; {script}"], asyncio.Event()
        with suppress(TimeoutError):
            async with asyncio.timeout(limit_s):
                await run(command, PATH, output.extend, pid.extend, stop=stop, payload=payload, ends_with_us=True)
        if pid:
            with pytest.raises(ChildProcessError):
                os.waitpid(int(pid), os.WNOHANG)
        return output

    async def end_in_every_way() -> None:
        before = len(list(Path("/dev/fd").iterdir()))
        assert await output_of("cat") == payload
        assert await output_of("head -c 1 > /dev/null; exec <&-; echo unread") == b"unread\n"
        assert await output_of(f"exec sleep {NEVER_S}", 0.05) == b""
        with pytest.raises(FileNotFoundError):
            await run(["/missing"], PATH, len, len, stop=asyncio.Event(), payload=payload)
        assert len(list(Path("/dev/fd").iterdir())) <= before

    with asyncio.Runner(loop_factory=new_loop) as runner:
        runner.run(end_in_every_way())
    assert not caplog.records


def _runs(pid: int) -> bool:
    try:
        os.kill(pid, 0)
        stat = Path(f"/proc/{pid}/stat")
        return not stat.exists() or stat.read_text().rpartition(")")[2].split()[0] != "Z"  # an unreaped orphan
    except (ProcessLookupError, FileNotFoundError):  # it may end between the steps
        return False


async def test_a_killed_program_reports_its_signal_although_it_is_reaped_late(monkeypatch: pytest.MonkeyPatch) -> None:
    waitpid, killpg, stop = os.waitpid, os.killpg, asyncio.Event()

    def late(pid: int, options: int) -> tuple[int, int]:
        time.sleep(0.1)
        return waitpid(pid, options)

    def kill_and_wait(leader: int, number: int) -> None:
        killpg(leader, number)
        with suppress(ChildProcessError):
            os.waitid(os.P_PID, leader, os.WEXITED | os.WNOWAIT)

    monkeypatch.setattr(os, "waitpid", late)
    monkeypatch.setattr(os, "killpg", kill_and_wait)
    monkeypatch.setattr(program, "PIPE_GRACE_S", 0)
    stop.set()
    assert await run([*SHELL, f"exec sleep {NEVER_S}"], PATH, print, stop=stop) == -signal.SIGKILL
