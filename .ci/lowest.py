"""Prints the lowest allowed version of each direct dependency, for `pip install -r`."""

import tomllib
from pathlib import Path

from packaging.requirements import Requirement

project = tomllib.loads((Path(__file__).parents[1] / "pyproject.toml").read_text())["project"]
TOOLS = ("test", "docs")
extras = [
    text for name, texts in project["optional-dependencies"].items() if not name.startswith(TOOLS) for text in texts
]
for text in [*project["dependencies"], *extras]:
    requirement = Requirement(text)
    if requirement.name == project["name"]:  # one extra includes another
        continue
    [lowest] = [bound.version for bound in requirement.specifier if bound.operator == ">="]
    wanted = f"[{','.join(requirement.extras)}]" if requirement.extras else ""
    if requirement.marker is None or requirement.marker.evaluate():
        print(f"{requirement.name}{wanted}=={lowest}")
