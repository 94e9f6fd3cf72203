"""Lines of JSON. No I/O."""

import orjson


def json_line(content: object) -> bytes:
    """Encode `content` as JSON, followed by a line feed."""
    return orjson.dumps(content, option=orjson.OPT_APPEND_NEWLINE)
