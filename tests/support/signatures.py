"""Signatures as text, for the tests that pin the Python API. It imports nothing from the project."""

import dataclasses
import enum
import inspect
import re
from inspect import Parameter

POSITIONAL = (Parameter.POSITIONAL_ONLY, Parameter.POSITIONAL_OR_KEYWORD)
VARIABLE = (Parameter.VAR_POSITIONAL, Parameter.VAR_KEYWORD)


def is_ours(thing):
    return (getattr(thing, "__module__", None) or "").partition(".")[0] in ("rmb_peer", "relay")


def members(cls):
    """Return the public names that a class has from the project's code: methods, properties, fields, constants."""
    names = [field.name for field in dataclasses.fields(cls)] if dataclasses.is_dataclass(cls) else []
    for base in filter(is_ours, cls.__mro__):
        names += vars(base)
    return sorted({name for name in names if not name.startswith("_")})


def attributes(cls):
    """Return the public attributes that the methods of a class assign."""
    sources = [inspect.getsource(base) for base in cls.__mro__ if is_ours(base)]
    return {name for source in sources for name in re.findall(r"\bself\.([a-z]\w*)(?=[:,]| =)", source)}


def parameters(thing, owner=None, name=None):
    """Return the parameters that a caller passes, or None if `thing` is not a function or class of the project.

    For a method, `owner` is its class and `name` its name.
    """
    if not callable(thing) or isinstance(thing, enum.EnumType) or not is_ours(thing):
        return None
    if not (inspect.isclass(thing) or inspect.isroutine(inspect.unwrap(thing))):
        return None
    if getattr(thing, "_is_protocol", False):
        return None
    try:
        found = list(inspect.signature(thing).parameters.values())
    except ValueError:  # the constructor of a built-in base class
        return None
    takes_self = owner is not None and inspect.isfunction(inspect.getattr_static(owner, name))
    return found[1:] if takes_self else found


def text_of(found, default=lambda value: ""):
    """Return parameters as in `(a,b=,*,c=)`. `default` gives the text of a default value."""
    words = []
    for index, one in enumerate(found):
        if one.kind is Parameter.KEYWORD_ONLY and not any(word.startswith("*") for word in words):
            words.append("*")
        stars = {Parameter.VAR_POSITIONAL: "*", Parameter.VAR_KEYWORD: "**"}.get(one.kind, "")
        words.append(stars + one.name + ("" if one.default is Parameter.empty else f"={default(one.default)}"))
        if one.kind is Parameter.POSITIONAL_ONLY and all(later.kind is not one.kind for later in found[index + 1 :]):
            words.append("/")
    return f"({','.join(words)})"


def accepts(found, earlier):
    """Return whether each call that fitted the signature `earlier`, a text, binds to the same parameters in `found`."""
    words = [word for word in earlier.strip("()").split(",") if word]
    if text_of(found) == earlier:
        return True
    kinds = {one.kind for one in found}
    positions = [one for one in found if one.kind in POSITIONAL]
    named = {one.name: one for one in found if one.kind not in (Parameter.POSITIONAL_ONLY, *VARIABLE)}
    nameless = words.index("/") if "/" in words else 0
    required, by_position = set(), True
    for index, word in enumerate(word for word in words if word != "/"):
        if word.startswith("*"):
            by_position = False
            if word != "*" and VARIABLE[word.startswith("**")] not in kinds:
                return False
            continue
        name = word.removesuffix("=")
        if by_position and index < len(positions):
            if index >= nameless and positions[index] is not named.get(name):
                return False
            name = positions[index].name
        else:
            lacks_position = by_position and Parameter.VAR_POSITIONAL not in kinds
            if lacks_position or (index >= nameless and name not in named and Parameter.VAR_KEYWORD not in kinds):
                return False
        if not word.endswith("="):
            required.add(name)
    return all(one.name in required for one in found if one.default is Parameter.empty and one.kind not in VARIABLE)
