"""Cases for parameters that do not affect each other, so that their product would repeat the same checks."""

from __future__ import annotations

from collections.abc import Collection
from typing import Any

import pytest

_Param = type(pytest.param())


def in_turn(*columns: Collection[Any]) -> list[Any]:
    """Return a case for each value of the longest column. The values of the others take turns, and keep their marks."""
    params = [[one if isinstance(one, _Param) else pytest.param(one) for one in column] for column in columns]
    rows = ([column[number % len(column)] for column in params] for number in range(max(map(len, params))))
    return [
        pytest.param(*(one.values[0] for one in row), marks=[mark for one in row for mark in one.marks]) for row in rows
    ]


def only(fixture: str, *params: Any) -> pytest.MarkDecorator:
    """Run a test with just these parameters of a fixture."""
    return pytest.mark.parametrize(fixture, params, indirect=True)
