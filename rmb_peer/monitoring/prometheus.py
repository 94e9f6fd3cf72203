"""A writer for the Prometheus text format 0.0.4, shared by gateway and relay.

prometheus_client appends `_total` to every counter name, but dashboards for existing relays query names without it
(`relay_message_rx`, spec rmb 6.11). The library therefore supplies only the process metrics. It is imported on first
use, so that a gateway without a metrics port starts faster.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import cache, partial

CONTENT_TYPE = "text/plain; version=0.0.4; charset=utf-8"

Labels = Mapping[str, str]
Sample = tuple[Labels, float]
Family = tuple[str, str, str, Sequence[Sample]]
"""A metric family as name, type, help text and samples: the arguments of `family`."""


def family(name: str, kind: str, text: str, samples: Iterable[Sample]) -> list[str]:
    """Format a metric's HELP, TYPE and sample lines; `kind` is its type, such as "counter"."""
    return [*head(name, kind, text), *(sample(name, labels, value) for labels, value in samples)]


def head(name: str, kind: str, text: str) -> list[str]:
    """Format the HELP and TYPE lines of a metric."""
    return [f"# HELP {name} {text}", f"# TYPE {name} {kind}"]


def sample(name: str, labels: Labels, value: float) -> str:
    """Format one sample line, escaping its label values."""
    pairs = [f'{label}="{_escaped(text)}"' for label, text in labels.items()]
    return f"{name}{{{','.join(pairs)}}} {number_text(value)}" if pairs else f"{name} {number_text(value)}"


def merged(label: str, parts: Mapping[str, Iterable[str]]) -> list[str]:
    """Combine the lines of several servers so that each family appears once. `label` gets each server's key."""
    families: dict[str, list[str]] = {}
    for key, lines in parts.items():
        pair = f'{label}="{_escaped(key)}"'
        for line in lines:
            if line.startswith("#"):
                found = families.setdefault(line.split()[2], [])
                if len(found) < 2:  # HELP and TYPE
                    found.append(line)
            else:
                found.append(line.replace("{", f"{{{pair},", 1) if "{" in line else line.replace(" ", f"{{{pair}}} "))
    return [line for found in families.values() for line in found]


def text_of(lines: Iterable[str]) -> bytes:
    """Join metric lines into a response body, and append the process metrics (memory, CPU, open files)."""
    return ("\n".join(lines) + "\n").encode() + _of_process()()


def _escaped(value: str) -> str:
    return value.replace("\\", "\\\\").replace('"', '\\"').replace("\n", "\\n")


def number_text(value: float) -> str:
    """Format a sample value in full precision, without a fraction if it is an integer."""
    return str(int(value)) if isinstance(value, int) or value.is_integer() else repr(value)


@cache
def _of_process() -> Callable[[], bytes]:
    from prometheus_client import CollectorRegistry, ProcessCollector, generate_latest

    registry = CollectorRegistry()
    ProcessCollector(registry=registry)
    return partial(generate_latest, registry)
