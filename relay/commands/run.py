"""`rmb-relay` without a subcommand: runs the relay until it is stopped."""

import asyncio
import logging
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import AsyncExitStack
from itertools import pairwise
from pathlib import Path
from typing import TYPE_CHECKING

from relay.commands import COMMANDS, FOR_SITES
from relay.processes.control import SupervisorConnection, WorkerInfo
from relay.settings import flags
from relay.settings.config import RelayConfig
from relay.settings.parser import SettingsParser, WrongSetting, named_config
from rmb_peer.embedded.valkey import FSYNC_NOT_APPLIED
from rmb_peer.protocol.errors import LocalError
from rmb_peer.runtime.concurrency.tasks import end_tasks
from rmb_peer.runtime.configuration.arguments import SuggestingParser, hinting_at_order
from rmb_peer.runtime.configuration.reload_socket import serving_reloads
from rmb_peer.runtime.configuration.reloads import ReloadResult, with_changes
from rmb_peer.runtime.display.error_text import without_wire_prefix
from rmb_peer.runtime.logs import event, get_logger, setup_logging
from rmb_peer.runtime.processes.malloc_tuning import reuse_memory
from rmb_peer.runtime.processes.server import collect_seldom, event_loop_factory, release_memory_later
from rmb_peer.runtime.processes.service_manager import READY, kept_alive, tell
from rmb_peer.runtime.processes.signals import stop_or_give_up, watch_signals

if TYPE_CHECKING:
    from relay.app import RelayApp


def main(words: list[str]) -> int:
    """Run the relay.

    Returns:
        0 after a graceful shutdown, 1 if the relay cannot start.
    """
    worker = WorkerInfo.from_environment()
    SuggestingParser(prog="rmb-relay", usage=flags.USAGE).suggest_command(words, COMMANDS)
    with hinting_at_order("rmb-relay", words, COMMANDS):
        config = (_in_effect(words, worker) if worker else None) or parse_arguments(words)
    setup_logging(config.debug, config.log_format)
    if worker is None:
        for warning in (*_commands_as_values(words), *_warnings(config)):
            event(get_logger("relay"), logging.WARNING, warning)
    try:
        with asyncio.Runner(loop_factory=event_loop_factory()) as runner:
            if worker is not None:
                runner.run(_run_worker(config, words, worker))
            elif config.processes > 1:
                runner.run(_supervise(config, words))
            else:
                runner.run(_run(config, words))
    except asyncio.CancelledError:
        event(get_logger("relay"), logging.INFO, "stopped during startup")
    except LocalError as error:
        sys.stderr.write(f"rmb-relay: {without_wire_prefix(str(error))}\n")
        return 1
    return 0


def build_parser() -> SettingsParser:
    """Build the relay's argument parser, with the subcommands listed in its help."""
    return flags.build_parser(_subcommands())


def parse_arguments(argv: Sequence[str] | None, *, raises: bool = False) -> RelayConfig:
    """Parse the flags and configuration file into a `RelayConfig`; see `flags.parse_arguments`."""
    return flags.parse_arguments(argv, raises=raises, more_help=_subcommands())


def _in_effect(words: Sequence[str], worker: WorkerInfo) -> RelayConfig | None:
    """Return the settings with which the other workers run, since the file may have been edited."""
    config = None
    for name, entries in worker.read_files().items():
        parser = build_parser()
        parser.raises = True
        parser.file_entries = entries
        try:
            then = flags.config_of(parser, flags.settings_of(parser, words).values)
        except LocalError:  # they name a file that is gone, such as a used invitation
            return None
        config = with_changes(config or then, then, (name,))
    return config


def _commands_as_values(words: Sequence[str]) -> Iterator[str]:
    """Yield a warning for each subcommand that a flag with several values, such as `--domain`, has taken for one."""
    for before, word in pairwise(words):
        if word in COMMANDS and not before.startswith("-"):
            yield f"`{word}` is taken as a name, and the relay starts. To run that command, write: rmb-relay {word} …"


def _warnings(config: RelayConfig) -> Iterator[str]:
    from relay.registry.exposure import exposures, lacks_choice  # slow to import

    if config.redis_fsync == "always" and (config.redis_url or config.redis_cluster):
        yield FSYNC_NOT_APPLIED
    if config.processes > 1 and sys.platform != "linux":
        yield "only Linux spreads connections over --processes: omit it here"
    if config.limits.tls_certificate and (ports := config.network.default_ports) and ports[1] != config.listen_port:
        yield (
            f"this relay listens on port {config.listen_port}, but sites connect to port {ports[1]} of its --domain: "
            f"unless that port is forwarded, add --listen :{ports[1]}"
        )
    if not lacks_choice(config):  # otherwise the relay's data decides
        yield from exposures(config)


def _subcommands() -> str:
    lines = {name: f"  rmb-relay {name:14}{text}" for name, text in COMMANDS.items()}
    for_sites = [lines.pop(name) for name in FOR_SITES]
    heading = "subcommands for sites, each with a --help of its own:"
    return "\n".join([heading, *for_sites, "", "subcommands for relays:", *lines.values()])


async def _run(config: RelayConfig, words: Sequence[str]) -> None:
    from relay.app import RelayApp

    stop = asyncio.Event()
    started = asyncio.Event()
    relay = RelayApp(config)
    reload = _watch(relay, stop_or_give_up(stop, started), lambda: parse_arguments(words, raises=True))
    async with relay, AsyncExitStack() as stack:
        started.set()
        await stack.enter_async_context(serving_reloads("relay", _paths(config, words), reload))
        tell(READY)
        collect_seldom()
        reuse_memory()
        release_memory_later(asyncio.get_running_loop())
        async with kept_alive():
            await stop.wait()


async def _run_worker(config: RelayConfig, words: Sequence[str], worker: WorkerInfo) -> None:
    from relay.app import RelayApp

    stop = asyncio.Event()
    started = asyncio.Event()
    relay = RelayApp(worker.configure(config), probe_seed=worker.probe_seed)
    reload = _watch(
        relay, stop_or_give_up(stop, started), lambda: worker.configure(parse_arguments(words, raises=True))
    )
    control = await SupervisorConnection.open(worker, relay.metrics.text, stop.set, reload=reload)
    relay.metrics.processes_down = lambda: control.processes_down
    relay.metrics.disk_state = lambda: control.disk_state
    relay.scrape_with(control.scrape)  # before it listens: its own counters alone would look like a reset
    async with relay:
        started.set()
        control.ready(relay.address)
        collect_seldom()
        reuse_memory()
        release_memory_later(asyncio.get_running_loop())
        control_task = asyncio.create_task(control.run())
        await stop.wait()
    await end_tasks([control_task])
    control.close()


def _watch(relay: "RelayApp", stop: Callable[[], None], read: Callable[[], RelayConfig]) -> Callable[[], ReloadResult]:
    """Install the signal handlers that stop the relay or reload its configuration. Return the function that reloads."""
    reloads = relay.reloads
    reloads.on_change("debug", lambda debug: setup_logging(debug, reloads.config.log_format))
    reloads.on_change("log_format", lambda log_format: setup_logging(reloads.config.debug, log_format))

    def read_checked() -> RelayConfig:
        config = read()
        if config.network.is_admission_unset and relay.network is None and reloads.config.limits.admission != "open":
            raise WrongSetting('without `admission`, any twin could connect: if you want that, set it to "open"')
        return config

    def reload() -> ReloadResult:
        return reloads.reload(read_checked) or reloads.rejection()

    watch_signals("relay", stop, reload)
    return reload


def _paths(config: RelayConfig, words: Sequence[str]) -> list[Path]:
    """Return the paths by which `rmb-relay reload` finds this relay."""
    return [config.data_folder, *filter(None, [_file(words)])]


def _file(words: Sequence[str]) -> Path | None:
    return build_parser().parse_args(words).config or named_config()


async def _supervise(config: RelayConfig, words: Sequence[str]) -> None:
    from relay.processes.supervisor import Supervisor

    supervisor = Supervisor(config, words, lambda: parse_arguments(words, raises=True), file=_file(words))
    await supervisor.run(_paths(config, words))
