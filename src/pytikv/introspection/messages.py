"""Read code without the wording of its errors and log lines, which changes no value that the code returns."""

from __future__ import annotations

import ast
import copy
import types
from typing import Any, Final

from pytikv.introspection.code_texts import HelperReader
from pytikv.introspection.functions import function_text, syntax_of

_LOGGING: Final = ("debug", "info", "warn", "warning", "error", "exception", "critical")


class LogicReader(HelperReader):
    """Leaves out messages, and the names that only they use."""

    reads_errors = False
    """Whether some code uses an error that it has caught. A message may then become a value."""

    def _contents(self, function: types.FunctionType) -> tuple[str | None, list[tuple[str, Any]]]:
        source, used = super()._contents(function)
        if (whole := syntax_of(function)) is None:
            return source, used
        bare = copy.deepcopy(whole)
        for node in ast.walk(bare):
            _remove_message(node)
        read = {node.id for node in ast.walk(bare) if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Load)}
        for node in ast.walk(bare):
            _remove_message_variable(node, read)
            if isinstance(node, ast.ExceptHandler) and node.name in read:
                self.reads_errors = True
        unused = _words(whole) - _words(bare)
        return function_text(bare), [(name, value) for name, value in used if unused.isdisjoint(name.split("."))]


def _remove_message(node: ast.AST) -> None:
    match node:
        case ast.Raise(exc=ast.Call(func=error)):
            node.exc, node.cause = error, None
        case ast.Assert():
            node.msg = None
        case ast.Expr(ast.Call(ast.Attribute(attr=method), [message, *_])) if method in _LOGGING:
            for part in message.values if isinstance(message, ast.JoinedStr) else [message]:
                if isinstance(part, ast.Constant) and isinstance(part.value, str):
                    part.value = ""
        case _:
            pass


def _remove_message_variable(node: ast.AST, read: set[str]) -> None:
    """Remove `message = ...` before a `raise`, unless something else reads that variable."""
    for _, block in ast.iter_fields(node):
        match block:
            case list([*_, ast.Assign([ast.Name(name)]), ast.Raise()]) if name not in read:
                del block[-2]
            case _:
                pass


def _words(tree: ast.AST) -> set[str]:
    names = {node.id for node in ast.walk(tree) if isinstance(node, ast.Name)}
    return names | {node.attr for node in ast.walk(tree) if isinstance(node, ast.Attribute)}
