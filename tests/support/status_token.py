"""A known token for the status pages of the tests' programs."""

from pathlib import Path

TOKEN_FILE = Path(__file__).with_suffix(".txt")
TOKEN_FLAG = f"--status-token-file={TOKEN_FILE}"
BEARER = {"Authorization": f"Bearer {TOKEN_FILE.read_text().strip()}"}
