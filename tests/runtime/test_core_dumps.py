"""No key ends in a core dump."""

import sys
from subprocess import run

import pytest

_RUN = """
import resource, sys
hard = resource.getrlimit(resource.RLIMIT_CORE)[1]
resource.setrlimit(resource.RLIMIT_CORE, (hard, hard))
sys.argv[1:] = ["--version"] if "remaphore" not in {module!r} else ["-h"]
from {module} import main
try:
    main()
except SystemExit:
    pass
print(resource.getrlimit(resource.RLIMIT_CORE) == (0, hard))
"""


@pytest.mark.ci_rows("rmb_peer.cli")
@pytest.mark.slow
@pytest.mark.parametrize("module", ["rmb_peer.cli", "relay.cli", "rmb_peer.remaphore.cli"])
def test_a_program_with_keys_leaves_no_core_dump(module: str) -> None:
    """Whatever the shell allows; the hard limit stays, for programs that are started."""
    ended = run([sys.executable, "-c", _RUN.format(module=module)], capture_output=True, text=True, check=True)
    assert ended.stdout.splitlines()[-1] == "True"
