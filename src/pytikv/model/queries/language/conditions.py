"""Conditions as immutable values, and how `&`, `|` and `~` combine them. No I/O.

A condition means what the same Python expression means on a record, except that None is neither less nor greater than a
value. So `~(c.age < 18)` finds the rows without an age, and `c.age >= 18` does not. Likewise, a string is neither less
nor greater than a number in the same field. `leaves` has the conditions on a single field.
"""

import dataclasses
from abc import abstractmethod
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import cached_property
from typing import ClassVar, Final, NoReturn, cast

from pytikv.errors import InvalidArgument, WrongType
from pytikv.model.errors import RowError
from pytikv.model.records.values import Subject, comparable

Read = Callable[[str], object]
"""Returns the value of a field in one row."""

MAX_DEPTH: Final = 200
"""How deeply `&`, `|` and `~` may be nested in each other. A chain of one operator counts once."""


# Not an ABC, because that would slow down every `isinstance` of the planner.
class Condition:
    """A condition on the rows of a table, such as `users.c.age >= 18`. Combine conditions with `&`, `|` and `~`."""

    __slots__ = ()

    @abstractmethod
    def matches(self, read: Read) -> bool:
        """Return True if the row whose fields `read` returns meets the condition. Raises RowError."""

    @abstractmethod
    def subjects(self) -> Iterable[Subject]:
        """Return the fields that the condition reads."""

    def constant(self) -> bool | None:
        """Return True or False if the condition has that result for every row, as `in_([])` has. Otherwise None."""
        return None

    def identity(self) -> object:
        """Return a value whose repr identifies the condition in every process, for cursors."""
        return repr(self)

    def _pieces(self) -> Sequence[str | Condition]:
        """Return the repr as a list of strings and inner conditions, so that it can be built without recursion."""
        return (repr(self),)

    def resolved(self) -> Condition:
        """Return the condition with each chain of `&` or `|` flattened into one node, as the planner needs it."""
        return self

    def searchable(self) -> Condition | None:
        """Return the condition that an index may search in place of this one, or None if it must stay a filter."""
        return self

    def list_subject(self) -> Subject | None:
        """Return the condition's field if `|` can merge such conditions into one list, as for `==`. Otherwise None."""
        return None

    @classmethod
    def of_chain(cls, terms: Sequence[Condition], depth: int) -> Condition:
        """Combine `terms`, the operands of a chain of `&` or `|`, into one condition of this class.

        Only `AllOf`, `AnyOf` and the classes with a `list_subject` are built from chains, and they override this.
        """
        raise NotImplementedError

    def __and__(self, other: Condition) -> Condition:
        return _Joined(self, _operand(other), AllOf)

    def __or__(self, other: Condition) -> Condition:
        # Values of one field become one list, which an index can search.
        subject, other = self.list_subject(), _operand(other)
        if subject is not None and subject == other.list_subject() and _kind(self) is _kind(other):
            return _Joined(self, other, _kind(self), subject)
        return _Joined(self, other, AnyOf)

    def __invert__(self) -> Condition:
        inner = self.resolved()
        if isinstance(inner, Negation):
            return inner.inner
        return Negation(inner, checked_depth(_depth(inner) + 1))

    def __bool__(self) -> NoReturn:
        raise WrongType(
            "a condition has no truth value: use & for `and`, | for `or`, ~ for `not` and in_() for `in`, and write "
            "`18 <= c.age < 65` as two conditions"
        )


def _operand(condition: object) -> Condition:
    if not isinstance(condition, Condition):
        raise WrongType(
            f"& and | combine conditions, not {type(condition).__name__}: put each comparison in parentheses, as in "
            "(c.age >= 18) & (c.age < 65)"
        )
    return condition


def _depth(condition: Condition) -> int:
    return getattr(condition, "depth", 0)


def checked_depth(depth: int) -> int:
    """Return `depth`, the nesting depth of a condition. Raises InvalidArgument if it exceeds `MAX_DEPTH`."""
    if depth > MAX_DEPTH:
        raise InvalidArgument(
            f"conditions can be nested at most {MAX_DEPTH} deep: join the terms with one operator, or pass a function "
            "of the record to select"
        )
    return depth


def spelled(pieces: Sequence[str | Condition]) -> str:
    """Join strings and conditions into a repr. It uses no recursion, because subqueries may be deeply nested."""
    texts: list[str] = []
    waiting = list(reversed(pieces))
    while waiting:
        piece = waiting.pop()
        if isinstance(piece, str):
            texts.append(piece)
        else:
            waiting += reversed(piece._pieces())  # noqa: SLF001 (it is hidden only from users)
    return "".join(texts)


def separated(separator: str, pieces: Iterable[str | Condition]) -> list[str | Condition]:
    """Return `pieces` with `separator` between each two of them."""
    return [one for piece in pieces for one in (separator, piece)][1:]


class RowValues:
    """Reads the fields of one row, and caches the elements of its collections as sets for repeated lookups."""

    __slots__ = ("_elements", "_read")

    def __init__(self, read: Read) -> None:
        self._read = read
        self._elements: dict[str, frozenset[object] | None] = {}

    def __call__(self, field: str) -> object:
        """Return the value of a field."""
        return self._read(field)

    def elements(self, field: str) -> frozenset[object] | None:
        """Return the elements of the collection `field` as a set, in comparable form, or None if that fails."""
        if field not in self._elements:
            try:
                self._elements[field] = frozenset(map(comparable, cast("Iterable[object]", self._read(field))))
            except TypeError:
                self._elements[field] = None
        return self._elements[field]


# --- combinations -----------------------------------------------------------------------------------------------------


@dataclasses.dataclass(frozen=True, slots=True, eq=False, repr=False)
class Negation(Condition):
    """The condition `~inner`."""

    inner: Condition
    depth: int = 1

    def matches(self, read: Read) -> bool:
        return not self.inner.matches(read)

    def subjects(self) -> Iterable[Subject]:
        return self.inner.subjects()

    def constant(self) -> bool | None:
        result = self.inner.constant()
        if result is None:
            return None
        return not result

    def _pieces(self) -> Sequence[str | Condition]:
        return ("~(", self.inner, ")")

    def __repr__(self) -> str:
        return spelled(self._pieces())


@dataclasses.dataclass(frozen=True, slots=True, eq=False, repr=False)
class _Combination(Condition):
    parts: tuple[Condition, ...]
    depth: int = 1
    _operator: ClassVar[str]
    _decisive: ClassVar[bool]
    """The result that decides the whole combination as soon as one part has it."""

    def subjects(self) -> Iterator[Subject]:
        for part in self.parts:
            yield from part.subjects()

    @classmethod
    def of_chain(cls, terms: Sequence[Condition], depth: int) -> Condition:
        return cls(tuple(terms), depth)

    def constant(self) -> bool | None:
        results = {part.constant() for part in self.parts}
        if self._decisive in results:
            return self._decisive
        if None in results:
            return None
        return not self._decisive

    def _pieces(self) -> Sequence[str | Condition]:
        return ["(", *separated(f"){self._operator}(", self.parts), ")"]

    def __repr__(self) -> str:
        return spelled(self._pieces())


class AllOf(_Combination):
    """The conjunction of `parts`.

    If any part is false, the result is false, even if an earlier part cannot be evaluated. An index may search any of
    the parts, so their order must not matter.
    """

    __slots__ = ()
    _operator = " & "
    _decisive = False

    def matches(self, read: Read) -> bool:
        failed = None
        for part in self.parts:
            try:
                if not part.matches(read):
                    return False
            except RowError as error:
                failed = failed or error
        if failed is not None:
            raise failed
        return True


class AnyOf(_Combination):
    """The disjunction of `parts`."""

    __slots__ = ()
    _operator = " | "
    _decisive = True

    def matches(self, read: Read) -> bool:
        return any(part.matches(read) for part in self.parts)


@dataclasses.dataclass(frozen=True, slots=True, eq=False, repr=False)
class NoneOf(Condition):
    """The condition that none of `parts` is true. With it, an arm of a union excludes the rows of earlier arms."""

    parts: tuple[Condition, ...]

    def matches(self, read: Read) -> bool:
        return not any(part.matches(read) for part in self.parts)

    def subjects(self) -> Iterator[Subject]:
        for part in self.parts:
            yield from part.subjects()

    def searchable(self) -> None:
        """Return None, because this condition is always a filter."""

    def __repr__(self) -> str:
        return repr(Negation(AnyOf(self.parts)))


# --- chains -----------------------------------------------------------------------------------------------------------


class _Joined(Condition):
    """A node of a chain of `&` or `|`, before it is flattened into one condition of the class `kind`.

    Copying the terms at each operator would make a long chain quadratic. So they are collected when it is first used.
    """

    def __init__(
        self, left: Condition, right: Condition, kind: type[Condition], subject: Subject | None = None
    ) -> None:
        self.sides = (left, right)
        self.kind = kind
        self._subject = subject
        self.depth: int = checked_depth(max(self._depth_with(left), self._depth_with(right)))

    def _depth_with(self, side: Condition) -> int:
        # A side of the same kind will be spliced in, so it adds no level.
        if _kind(side) is self.kind:
            return _depth(side)
        return _depth(side) + 1

    def resolved(self) -> Condition:
        return self._whole

    @cached_property
    def _whole(self) -> Condition:
        return self.kind.of_chain(self._terms(), self.depth)

    def list_subject(self) -> Subject | None:
        return self._subject

    def _terms(self) -> list[Condition]:
        """Return the chain's operands from left to right. A chain is as deep as it is long, so this cannot recurse."""
        terms: list[Condition] = []
        waiting: list[Condition] = [self]
        seen: set[Condition] = set()
        while waiting:
            node = waiting.pop()
            if _kind(node) is not self.kind:
                terms.append(node.resolved())
            elif isinstance(node, _Combination):
                terms += node.parts
            elif not isinstance(node, _Joined):
                terms.append(node)
            elif node not in seen:
                # A chain that is used twice adds nothing the second time.
                seen.add(node)
                waiting += reversed(node.sides)
        return terms

    def matches(self, read: Read) -> bool:
        return self._whole.matches(read)

    def subjects(self) -> Iterable[Subject]:
        return self._whole.subjects()

    def constant(self) -> bool | None:
        return self._whole.constant()

    def __repr__(self) -> str:
        return repr(self._whole)

    def __reduce__(self) -> tuple[object, ...]:
        # Pickling the chain itself would recurse once for each term.
        return Condition.resolved, (self._whole,)


def _kind(condition: Condition) -> type[Condition]:
    """Return the class that `condition` will have once its chains of `&` or `|` are flattened."""
    if isinstance(condition, _Joined):
        return condition.kind
    return type(condition)
