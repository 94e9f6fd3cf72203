"""Takes a command from a problem's text, as an operator copies it. `tests/test_offers.py` lists all such commands."""

import re
import shlex


def offered(text, start, **placeholders):
    """Return the words of the first command that begins with `start`. It ends at a backtick, or with its line."""
    found = re.search(rf"{re.escape(start)}[^`\n]*", text)
    assert found, f"no `{start}` in: {text}"
    command = found[0]
    for name, value in placeholders.items():
        assert name in command, command
        command = command.replace(name, shlex.quote(str(value)))
    return shlex.split(command)
