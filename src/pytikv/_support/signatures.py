"""The signatures of the program's functions and classes."""

from __future__ import annotations

import inspect
from annotationlib import Format
from collections.abc import Callable


def signature_of(function: Callable[..., object]) -> inspect.Signature:
    """Like `inspect.signature`, but the annotations may have names that only type checkers import."""
    return inspect.signature(function, annotation_format=Format.FORWARDREF)
