"""Cases for parameters that do not affect each other, so that their product would repeat the same checks."""

import heapq
import itertools
from collections import Counter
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


def seed_cases(count: int, *, in_ci: int) -> list[Any]:
    """Return the first `count` seeds. Those after the first `in_ci` run only in `make sim`."""
    return [pytest.param(seed, marks=pytest.mark.sim if seed >= in_ci else ()) for seed in range(count)]


def only(fixture: str, *params: Any) -> pytest.MarkDecorator:
    """Run a test with just these parameters of a fixture."""
    return pytest.mark.parametrize(fixture, params, indirect=True)


def each_value(*marks):
    """Combine `parametrize` marks whose values do not interact, so that each value occurs."""
    return _combined(marks, 1)


def each_pair(*marks):
    """Combine three or more `parametrize` marks, so that each value meets each value of the other marks."""
    return _combined(marks, 2)


def _combined(marks, size):
    # Like pytest, begin the ids with the last mark.
    marks = marks[::-1]
    axes = [list(_cases(mark)) for mark in marks]
    product = [tuple(enumerate(case)) for case in itertools.product(*(range(len(axis)) for axis in axes))]
    cases = []
    for positions in covering(product, size):
        parts = [axes[axis][at] for axis, at in positions]
        values = [value for _, held in parts for value in held]
        cases.append(pytest.param(*values, id="-".join(label for label, _ in parts)))
    indirect = [name for mark in marks if mark.kwargs.get("indirect") for name in names_of(mark)]
    return pytest.mark.parametrize([name for mark in marks for name in names_of(mark)], cases, indirect=indirect)


def covering(cases, size=1, earlier=()):
    """Choose cases until every combination of `size` values occurs. Among equal cases, prefer rarely used values.

    A case is a tuple of values, and no two parameters have the same value. `earlier` lists values that other cases
    have used; they need not occur again. The result has at least one case if there is any.
    """
    covers = [set(itertools.combinations(case, size)) for case in cases]
    chosen, used = [], Counter(earlier)
    missing = set().union(*covers) - {(value,) for value in used}

    def rank(at):
        return -len(covers[at] & missing), sum(used[value] for value in cases[at]), at

    # A choice never improves the rank of another case, so only the first one in the queue must be ranked again.
    queue = sorted(map(rank, range(len(cases))))
    while queue and (missing or not chosen):
        known = heapq.heappop(queue)
        at = known[-1]
        if (current := rank(at)) != known:
            heapq.heappush(queue, current)
            continue
        missing -= covers[at]
        chosen.append(cases[at])
        used.update(cases[at])
    return chosen


def names_of(mark):
    """Return the parameters of a `parametrize` mark."""
    names = mark.args[0] if mark.args else mark.kwargs["argnames"]
    return [name.strip() for name in names.split(",")] if isinstance(names, str) else names


def _cases(mark):
    """Yield the id and the values of each case of a mark."""
    names, ids = names_of(mark), mark.kwargs.get("ids")
    for at, case in enumerate(mark.args[1]):
        values = case if len(names) > 1 else [case]
        if ids is None:
            labels = [_label(value, f"{name}{at}") for name, value in zip(names, values, strict=True)]
        else:
            labels = map(ids, values) if callable(ids) else [list(ids)[at]]
        yield "-".join(labels), values


def _label(value, default):
    return str(value) if isinstance(value, str | int | float | None) else getattr(value, "__name__", default)
