"""Reads the strings below the fields of a class from its source file. Python does not keep them at run time."""

import ast
import inspect
import itertools
import textwrap


def field_docstrings(cls: type) -> dict[str, str]:
    """Return the docstrings of a class's fields, or an empty dict if the source file is missing."""
    try:
        tree = ast.parse(textwrap.dedent(inspect.getsource(cls)))
    except OSError, TypeError:
        return {}
    (definition,) = tree.body
    body = definition.body if isinstance(definition, ast.ClassDef) else []
    found = {}
    for node, after in itertools.pairwise(body):
        match node, after:
            case ast.AnnAssign(target=ast.Name(id=name)), ast.Expr(value=ast.Constant(value=str(text))):
                found[name] = " ".join(text.split())
    return found
