"""Finds the places where source code searches the text of an error.

There are no types to go by. An error is what `except` binds, what is named like one, or a text made from either.
"""

import ast
import re
from collections.abc import Iterator

ERROR_NAME = re.compile(r"(.*_)?(error|err|reason|trouble|problem|failure|refusal|refused|rejection|why|detail|cause)")
RESULT_NAMES = ("result", "reply", "outcome")
TEXT_FIELDS = ("text", "message", "args", "description", "strerror")
KEEP_TEXT = ("lower", "casefold", "strip", "rstrip", "decode", "removeprefix", "removesuffix")
MAKE_TEXT = ("str", "repr", "printable", "one_line", "without_wire_prefix", "reason_of")
IN_SQL = re.compile(r"\b(error|reason) (NOT )?(LIKE|GLOB) ")


def searches(node: ast.AST, function: str = "", errors: frozenset[str] = frozenset()) -> Iterator[tuple[str, int]]:
    """Yield the function and the line of each search. `errors` has the variables that are known to hold an error."""
    if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
        function = node.name
    elif isinstance(node, ast.ExceptHandler) and node.name:
        errors |= {node.name}
    elif _is_search(node, errors):
        yield function, node.lineno
    for child in ast.iter_child_nodes(node):
        if type(child) not in (ast.Name, ast.Load):
            yield from searches(child, function, errors)
        if type(child) is ast.Assign and _is_error(child.value, errors):
            errors |= {target.id for target in child.targets if isinstance(target, ast.Name)}


def _is_search(node: ast.AST, errors: frozenset[str]) -> bool:
    match node:
        case ast.Constant(value=str(text)):
            return IN_SQL.search(text) is not None
        case ast.Compare(left=ast.Constant(value=str(key))) if re.fullmatch("[a-z]+_[a-z_]+", key):
            return False  # a field of a structured error
        case ast.Compare(left=left, ops=[operator], comparators=[right]):
            is_within = isinstance(operator, ast.In | ast.NotIn) and _is_error(right, errors)
            return is_within or (_is_phrase(right) and _is_error(left, errors))
        case ast.Call(func=ast.Attribute(value=value, attr="startswith" | "endswith" | "find" | "index" | "count")):
            return _is_error(value, errors)
        case ast.Call(func=ast.Attribute(value=value, attr="partition" | "split"), args=[ast.Name(), *_]):
            return _is_error(value, errors)
        case ast.Call(func=ast.Attribute(attr="search" | "match" | "fullmatch" | "findall"), args=arguments):
            return any(_is_error(argument, errors) for argument in arguments)
    return False


def _is_phrase(node: ast.AST) -> bool:
    if isinstance(node, ast.Tuple | ast.Set | ast.List):
        return any(map(_is_phrase, node.elts))
    return isinstance(node, ast.Constant) and " " in str(node.value)


def _is_error(node: ast.AST, errors: frozenset[str]) -> bool:
    match node:
        case ast.Name(id=name):
            return name in errors or bool(ERROR_NAME.fullmatch(name))
        case ast.Attribute(value=value, attr=name) if name in TEXT_FIELDS:
            return _is_error(value, errors.union(RESULT_NAMES))
        case (
            ast.Attribute(attr=name)
            | ast.Subscript(slice=ast.Constant(value=str(name)))
            | ast.Call(func=ast.Attribute(attr="get"), args=[ast.Constant(value=str(name)), *_])
        ):
            return bool(ERROR_NAME.fullmatch(name))
        case ast.Call(func=ast.Name(id=name), args=[value]) if name in MAKE_TEXT:
            return _is_error(value, errors.union(RESULT_NAMES))
        case ast.Call(func=ast.Attribute(value=value, attr=name)) if name in KEEP_TEXT:
            return _is_error(value, errors)
        case ast.Subscript(value=value) | ast.FormattedValue(value=value) | ast.NamedExpr(value=value):
            return _is_error(value, errors)
        case ast.BoolOp(values=values) | ast.JoinedStr(values=values):
            return any(_is_error(value, errors) for value in values)
    return False
