"""A progress bar on standard error, when that is a terminal."""

import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager


@contextmanager
def progress(
    label: str, total_bytes: int | None, wanted: bool, *, counts_items: bool = False
) -> Iterator[Callable[[int], None]]:
    """Show a progress bar with transfer speed and remaining time while the block runs.

    Args:
        label: name of the operation.
        total_bytes: None if the size is unknown or unverified.
        wanted: whether to show the bar.
        counts_items: the total and the advances are numbers of items, not of bytes.

    Yields:
        a function that advances the bar by a number of bytes; a no-op without a terminal.
    """
    if not wanted or not sys.stderr.isatty():
        yield lambda _: None
        return
    from rich.console import Console
    from rich.progress import (
        BarColumn,
        DownloadColumn,
        MofNCompleteColumn,
        Progress,
        TextColumn,
        TimeRemainingColumn,
        TransferSpeedColumn,
    )

    amounts = [MofNCompleteColumn()] if counts_items else [DownloadColumn(binary_units=True), TransferSpeedColumn()]
    columns = TextColumn("{task.description}"), BarColumn(), *amounts, TimeRemainingColumn()
    with Progress(*columns, console=Console(stderr=True), transient=True) as bar:
        task = bar.add_task(label, total=total_bytes)
        yield lambda count: bar.advance(task, count)
