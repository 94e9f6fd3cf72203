"""Construction and printing of reply payloads (spec remaphore 12, 14)."""

from rmb_peer.remaphore.core.text import trim_bytes, without_controls

NO_DATA = b"NO_DATA"
"""The payload with which a remaphore receiver replies if it was given no program to run for messages."""

CUT_MARK_BYTES_MAX = 64


def answer(exit_code: int, output: bytes) -> bytes:
    """Return the payload with which a receiver replies after running the user's program: `<exit code>,<output>`.

    The program's output is included unchanged.
    """
    return b"%d,%s" % (exit_code, output)


def cut_mark(bytes_left_out: int) -> bytes:
    """Return the truncation notice appended to output that does not fit into one NATS message."""
    return b"\n[remaphore: %d more bytes left out]\n" % bytes_left_out


def printed(name: bytes, payload: bytes, separator: str, terminal: bool) -> bytes:
    """Format one reply for stdout as `name,payload`, between separator lines if the payload has several lines.

    Args:
        name: the sender's name, from the first configured peer with its key.
        payload: the payload as received.
        separator: 32 hex digits for the separator lines, the same for all replies of a run.
        terminal: whether stdout is a terminal, so that control characters must be escaped.
    """
    text = trim_bytes(payload)
    if text == NO_DATA:
        text = b"0," + text  # three columns, always
    return block(name, text, separator, terminal)


def block(name: bytes, text: bytes, separator: str, terminal: bool) -> bytes:
    """Format a peer's `name` and its reply `text` for stdout, as `name,text`.

    If `text` has several lines, enclose the output in `--> separator` and `--< separator` lines. With `terminal`
    (stdout is a terminal), control characters are escaped.
    """
    line = b"%s,%s\n" % (name, text)
    if terminal:
        line = without_controls(line, keep="\n\t")
    if b"\n" not in text:
        return line
    tag = separator.encode()
    return b"--> %s\n%s--< %s\n" % (tag, line, tag)
