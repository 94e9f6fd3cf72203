"""What chat and mail programs make of a token."""


def pasted_forms(token):
    pieces = [token[at : at + 30] for at in range(0, len(token), 30)]
    return {
        "line breaks": "\r\n".join(pieces),
        "quoted reply": "".join(f"> > {piece}\n" for piece in pieces),
        "backticks": f"`{token}`",
        "code fence": f"```\n{token}\n```",
        "typographic quotes": f"\u201c{token}\u201d",
        "full stop": f"{token}.",
        "capital letter": token[0].upper() + token[1:],
        "zero-width spaces": "\u200b".join(token),
        "soft hyphens": "\xad".join(pieces),
        "byte order and direction marks": f"\ufeff\u202a{token}\u202c",
        "command": f"$ rmb-peer join {token} --json",
        "sentence": f"Ann: type *{' '.join(pieces)}*, then call me. Grüße",
    }
