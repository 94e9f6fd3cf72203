"""Draws a sequence of actions from a seed, and shrinks one that fails. Pure."""

import random
from collections.abc import Callable, Collection, Iterator

from tests.faults.lifecycle.model import PARTNER, SETUP, Action, Model, feasible, network_of, parse

FLEET = ("invite-fleet", "enrol")
RECOVERY = ("recovery-key", "leak", "forge", "usurp", "seize", "replace-key")
THEMES = (
    ("invite", "revoke", "join"),
    ("add-site", "rename", "reuse-name", "remove", "follow"),
    ("group", "ungroup", "suspend", "resume"),
    ("add-relay", "promote", "remove-relay"),
    ("add-relay", "move", "tls"),
    ("share", "unshare", "end", "partner"),
    ("backup", "restore", "restore-over", "wipe", "copy", "flush", "empty", "restart"),
    FLEET,
    RECOVERY,
)
PLOTS = (
    "leak relay; seize site",
    "leak relay; usurp site",
    "backup relay; add-site site; group site; stop site; restore relay; add-site other",
    "backup relay; group site; stop site; stop other; ungroup site; restore relay",
    "backup relay; add-site site; stop site; stop other; remove site; wipe relay",
)
"""Chains that single draws would hardly ever form. Each role stands for one machine."""
OUTAGES = ("stop", "start")
KINDS = (*dict.fromkeys(kind for theme in THEMES for kind in theme), "stop")


def generate(seed: int, length: int, kinds: Collection[str] = KINDS) -> list[Action]:
    """Draw `length` actions, and outages between them; fewer if none of `kinds` is possible any more.

    A seed prefers two or three themes and one network, because most faults need several actions on the same thing.
    For that reason it also prefers kinds that it has not used yet, and the first machines, on which most depends.
    Every second seed also follows a plot, from some point on and as far as it can.
    """
    chance, model, actions = random.Random(seed), Model(SETUP), []
    themes = [theme for theme in THEMES if set(theme) & set(kinds)]
    preferred = {kind for theme in chance.sample(themes, min(len(themes), chance.randint(2, 3))) for kind in theme}
    network = chance.choices(list(PARTNER), (3, 1))[0]
    first = set(model.machines)

    def weight(kind: str, at: str) -> int:
        unused = not any((action[0], network_of(action[1])) == (kind, at) for action in actions)
        return (60 if kind in preferred else 1) * (12 if at == network else 1) * (4 if unused else 1)

    def draw(among: Collection[str]) -> bool:
        choices: dict[tuple[str, str], list[Action]] = {}
        for action in model.possible():
            if action[0] in among:
                choices.setdefault((action[0], network_of(action[1])), []).append(action)
        if choices:
            alike = chance.choices(list(choices.values()), [weight(*key) for key in choices])[0]
            actions.extend(chance.choices(alike, [4 if action[1] in first else 1 for action in alike]))
            model.apply(actions[-1])
        return bool(choices)

    def count() -> int:
        return sum(action[0] not in OUTAGES for action in actions)

    plot = parse(chance.choice(PLOTS)) if chance.random() < 0.5 else []
    plot_at = chance.randint(0, max(0, length - len(plot)))
    while count() < length:
        if plot and count() == plot_at:
            actions += _follow(plot[:length], model, network, kinds, chance)
            plot = []
            continue
        offline = sum(not (machine.running or machine.removed) for machine in model.machines.values())
        if chance.random() < (0.1 * offline if model.networks[network].primary.running else 0.6):
            draw(["start"])
        elif "stop" in kinds and chance.random() < (0.15 if offline else 0.5):
            draw(["stop"])
        ends_early = not model.networks[network].has_recovery_key and count() < length - 1
        while not draw(set(kinds) - {*OUTAGES, *["seize"] * ends_early}):
            if not draw(["start"]):
                return actions
    return actions


def _follow(
    plot: list[Action], model: Model, network: str, kinds: Collection[str], chance: random.Random
) -> Iterator[Action]:
    """Start the stopped machines, and do the plot's actions until one is impossible."""
    for action in model.possible():
        if action[0] == "start":
            model.apply(action)
            yield action
    roles = {"relay": model.networks[network].primary.id}
    for kind, role in plot:
        alike = [action for action in model.possible() if action[0] == kind and action[1].startswith(network)]
        if role in roles:
            alike = [action for action in alike if action[1] == roles[role]]
        else:
            alike = [action for action in alike if action[1] not in (*roles.values(), *model.relays)]
        if kind not in kinds or not alike:
            return
        action = chance.choice(alike)
        roles[role] = action[1]
        model.apply(action)
        yield action


def shrink(actions: list[Action], first_failing: Callable[[list[list[Action]]], list[Action] | None]) -> list[Action]:
    """Leave out ever smaller runs of actions, until no single action can be left out.

    `first_failing` gets candidates, shortest first, and returns the first that still fails. It may try several at once.
    """
    passed: list[list[Action]] = [[]]
    size = max(1, len(actions) // 2)
    while size:
        rests = (feasible(actions[:at] + actions[at + size :]) for at in range(0, len(actions), size))
        unique = map(list, dict.fromkeys(map(tuple, rests)))
        candidates = sorted((one for one in unique if one not in passed), key=len)
        if shorter := first_failing(candidates):
            passed += candidates[: candidates.index(shorter)]
            actions, size = shorter, max(1, min(size, len(shorter) // 2))
        else:
            passed += candidates
            size //= 2
    return actions
