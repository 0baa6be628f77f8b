"""Conditions, indexes and checks: their source, their meaning in plain Python, and how they are drawn."""

import dataclasses
import operator
import re
from collections.abc import Callable, Iterator
from typing import Any

from tests.application.record_kinds.fields import INT, STRING, Draw, Given, Type
from tests.application.record_kinds.reference import Check, Inapplicable, Index, Model, Refused, Row, Rule

COMPARISONS = {"==": operator.eq, "<": operator.lt, "<=": operator.le, ">": operator.gt, ">=": operator.ge}
_WRONG_SHARE = 0.08


@dataclasses.dataclass(frozen=True)
class Path:
    """A field, or a value that is nested in it or computed from it."""

    source: str
    field: str
    type: Type
    read: Callable[[Row], Any]
    is_in_document: bool = False
    is_in_wrapper: bool = False

    @property
    def is_field(self) -> bool:
        return self.source == f"c.{self.field}"

    def skip_if_untyped(self, model: Model) -> None:
        """Leave out a step that needs the type of a nested value, if the variant does not know that type."""
        if re.search(r"\['[yz]_", self.source) and model.has_limit("nested fields"):
            raise Inapplicable

    def validate(self, model: Model) -> None:
        if self.is_in_document:
            model.refuse_by_limit("contents of documents")
        if re.search(r"\.[yz]_", self.source):
            model.refuse_by_limit("nested fields")

    def then(self, suffix: str, type_: Type, step: Callable[[Any], Any]) -> Path:
        def read(row: Row) -> Any:
            value = self.read(row)
            return None if value is None else step(value)

        is_in_wrapper = self.is_in_wrapper or self.type.is_wrapped
        return Path(self.source + suffix, self.field, type_.optional(), read, is_in_wrapper=is_in_wrapper)


def field_path(draw: Draw, name: str) -> Path:
    return Path(f"c.{name}", name, draw.row.fields[name], operator.itemgetter(name))


def draw_path(draw: Draw, accepts: Callable[[Type], bool] = lambda _: True) -> Path | None:
    """Draw a path whose type `accepts`. Return None if a few attempts find none."""
    for _ in range(20):
        path = field_path(draw, draw.choice(list(draw.row.fields)))
        while (inner := _inner_path(draw, path)) is not None:
            path = inner
        if accepts(path.type):
            return path
    return None


def _inner_path(draw: Draw, path: Path) -> Path | None:
    type_ = path.type
    if type_.name == "record" and draw.chance(0.8):
        name = draw.choice(list(type_.fields))
        return path.then(
            f".{name}" if draw.chance(0.25) else f"[{name!r}]", type_.fields[name], operator.itemgetter(name)
        )
    if type_.name == "map" and type_.key.name == "string" and draw.chance(0.4):
        key = draw.map_key(type_)
        return path.then(f"[{key!r}]", type_.item, lambda value: value.get(key))
    if type_.name in ("string", "bytes", "list", "map") and draw.chance(0.12):
        return path.then(".length()", INT, len)
    if type_.name == "string" and not path.source.endswith(")") and draw.chance(0.12):
        return path.then(".lower()", STRING, str.lower)
    return None


def scalar_path(draw: Draw) -> Path:
    return draw_path(draw, lambda one: one.is_scalar) or field_path(draw, "id")


# --- conditions -------------------------------------------------------------------------------------------------------


class Condition:
    source: str

    def validate(self, model: Model) -> None:
        """Raise Refused if the condition cannot be built, whatever the rows are."""
        raise NotImplementedError

    def holds(self, model: Model, row: Row) -> bool:
        raise NotImplementedError

    def verdict(self, model: Model, row: Row) -> bool | None:
        """Evaluate the condition as a check does. None means unknown."""
        raise NotImplementedError

    def leaves(self) -> Iterator[Condition]:
        yield self

    def compared_paths(self) -> list[Path]:
        """Return the paths of a leaf whose values matter, apart from being None."""
        return []


@dataclasses.dataclass
class Test(Condition):
    """A test of one path's value against constants, which are converted to `operand_type`."""

    __test__ = False

    source: str
    path: Path
    accepts: Callable[..., bool]
    """Takes the row's value, unless that is None, and then the operands."""
    operands: list[Given]
    operand_type: Type
    is_equality: bool = False
    is_range: bool = False

    def _values(self, model: Model) -> list[Any]:
        if self.is_range and self.operand_type.name == "enum" and model.has_limit("enums as numbers"):
            return [model.operand(INT, one.value) for one in self.operands]
        return [model.operand(self.operand_type, one.value) for one in self.operands]

    def validate(self, model: Model) -> None:
        self.path.validate(model)
        for given in self.operands:
            if _has_plain_document(self.operand_type, given.value):
                if model.has_limit("messages as dicts"):
                    raise Inapplicable
                model.refuse_by_limit("contents of documents")
        try:
            self._values(model)
        except Refused:
            self.path.skip_if_untyped(model)
            raise

    def holds(self, model: Model, row: Row) -> bool:
        return bool(self.verdict(model, row))

    def verdict(self, model: Model, row: Row) -> bool | None:
        value, operands = self.path.read(row), self._values(model)
        if value is not None:
            return self.accepts(value, *operands)
        return True if self.is_equality and None in operands else None

    def compared_paths(self) -> list[Path]:
        # A function of a wrapper looks into it, whatever its result is compared with.
        is_compared = self.path.is_in_wrapper or any(one.value is not None for one in self.operands)
        return [self.path] if is_compared else []


def _has_plain_document(type_: Type, value: Any) -> bool:
    """Return True if an operand has a plain value where protobuf has a `Struct` or a `Value`."""
    return value is not None and (type_.item or type_).name in ("Struct", "union") and (not type_.item or bool(value))


@dataclasses.dataclass
class FieldComparison(Condition):
    left: Path
    sign: str
    right: Path

    def __post_init__(self) -> None:
        self.source = f"{self.left.source} {self.sign} {self.right.source}"

    def validate(self, model: Model) -> None:
        self.left.validate(model)
        self.right.validate(model)
        if _comparable_family(self.left.type) != _comparable_family(self.right.type):
            self.left.skip_if_untyped(model)
            self.right.skip_if_untyped(model)
            raise Refused("the fields have different types")

    def holds(self, model: Model, row: Row) -> bool:
        are_none = self.left.read(row) is None and self.right.read(row) is None
        return bool(self.verdict(model, row)) or (are_none and self.sign == "==")

    def verdict(self, model: Model, row: Row) -> bool | None:
        left, right = self.left.read(row), self.right.read(row)
        return None if left is None or right is None else COMPARISONS[self.sign](left, right)

    def compared_paths(self) -> list[Path]:
        return [self.left, self.right]


def _comparable_family(type_: Type) -> str:
    return "number" if type_.family in ("int", "float", "enum") else type_.family


@dataclasses.dataclass
class Not(Condition):
    source: str
    inner: Condition

    def validate(self, model: Model) -> None:
        self.inner.validate(model)

    def holds(self, model: Model, row: Row) -> bool:
        return not self.inner.holds(model, row)

    def verdict(self, model: Model, row: Row) -> bool | None:
        found = self.inner.verdict(model, row)
        return None if found is None else not found

    def leaves(self) -> Iterator[Condition]:
        return self.inner.leaves()


@dataclasses.dataclass
class Joined(Condition):
    sign: str
    sides: tuple[Condition, Condition]

    def __post_init__(self) -> None:
        self.source = f" {self.sign} ".join(f"({side.source})" for side in self.sides)

    def validate(self, model: Model) -> None:
        for side in self.sides:
            side.validate(model)

    def holds(self, model: Model, row: Row) -> bool:
        return (all if self.sign == "&" else any)(side.holds(model, row) for side in self.sides)

    def verdict(self, model: Model, row: Row) -> bool | None:
        found = [side.verdict(model, row) for side in self.sides]
        decisive = self.sign == "|"
        if decisive in found:
            return decisive
        return None if None in found else not decisive

    def leaves(self) -> Iterator[Condition]:
        return (leaf for side in self.sides for leaf in side.leaves())


def comparison(path: Path, sign: str, operand: Given) -> Condition:
    source = f"{path.source} {sign} {operand.source}"
    if sign == "!=":
        return Not(source, comparison(path, "==", operand))
    if sign == "==":
        return Test(source, path, operator.eq, [operand], path.type, is_equality=True)

    def accepts(value: Any, bound: Any) -> bool:
        # In a union, a string is neither less nor greater than a number.
        return isinstance(value, str) == isinstance(bound, str) and COMPARISONS[sign](value, bound)

    return Test(source, path, accepts, [operand], path.type, is_range=True)


def draw_condition(draw: Draw, *, is_stored: bool = False, depth: int = 0) -> Condition:
    """Draw a condition. With `is_stored`, it is fit for an index or a check."""
    shape = draw.weighted({"leaf": 7 + 10 * depth, "~": 1, "&": 1, "|": 1})
    if shape == "leaf":
        return _leaf(draw, is_stored=is_stored)
    first = draw_condition(draw, is_stored=is_stored, depth=depth + 1)
    if shape == "~":
        return Not(f"~({first.source})", first)
    return Joined(shape, (first, draw_condition(draw, is_stored=is_stored, depth=depth + 1)))


def _leaf(draw: Draw, *, is_stored: bool) -> Condition:
    path, wrong = draw_path(draw), 0.0 if is_stored else _WRONG_SHARE
    type_ = path.type
    weights = {"None": 1.5 * type_.is_optional, "equal": 3 * (type_.is_scalar or not is_stored)}
    if type_.is_scalar:
        weights |= {"order": 3 * (type_.name != "bool"), "in": 1, "fields": 1.5}
    if type_.name in ("string", "bytes"):
        weights["text"] = 2
    if type_.name == "union" and not is_stored:
        weights |= {"order": 1, "in": 1}
    if type_.name == "map" or (type_.name == "list" and (type_.item.is_scalar or not is_stored)):
        weights["contains"] = 5
    if type_.name == "Struct" and not is_stored:
        weights["item"] = 2
    if not any(weights.values()):
        return _leaf(draw, is_stored=is_stored)

    def operand(of: Type = type_, *, may_be_none: bool = False) -> Given:
        return draw.operand(of, wrong=wrong, may_be_none=may_be_none)

    match draw.weighted(weights):
        case "None":
            return comparison(path, draw.choice(["==", "!="]), Given("None", None))
        case "equal":
            return comparison(path, draw.choice(["==", "!="]), operand())
        case "order":
            return comparison(path, draw.choice(["<", "<=", ">", ">="]), operand())
        case "in":
            listed = [operand(may_be_none=True) for _ in range(draw.randint(1, 3))]
            source = f"{path.source}.in_([{', '.join(one.source for one in listed)}])"
            return Test(source, path, lambda value, *values: value in values, listed, type_, is_equality=True)
        case "fields":
            is_wrong = draw.chance(wrong)
            other = draw_path(draw, lambda one: one.is_scalar and (is_wrong or one.family == type_.family))
            # A subquery refuses to compare a field with itself.
            if other is None or other.field == path.field:
                return comparison(path, "==", operand())
            return FieldComparison(path, draw.choice(list(COMPARISONS)), other)
        case "text":
            method, text = draw.choice(["startswith", "endswith", "contains"]), operand(Type(type_.name))
            name = method.replace("contains", "__contains__")
            source = f"{path.source}.{method}({text.source})"
            return Test(source, path, lambda value, part: getattr(value, name)(part), [text], type_)
        case "item":
            item = dataclasses.replace(path.then("['a']", STRING, lambda value: value.get("a")), is_in_document=True)
            return comparison(item, draw.choice(["==", "!="]), Given("'x'", "x"))
    return _contains(draw, path, operand, is_stored=is_stored)


def _contains(draw: Draw, path: Path, operand: Callable[[Type], Given], *, is_stored: bool) -> Condition:
    type_ = path.type
    if type_.name == "map":
        key = draw.map_key(type_)
        element, given = type_.key, Given(repr(key), key) if draw.chance(0.8) else operand(type_.key)
    else:
        element, given = type_.item, operand(type_.item)
    if type_.name == "list" and element.is_scalar and not is_stored and draw.chance(0.2):
        source = f"{path.source}.contains_range({given.source}, None)"
        return Test(
            source, path, lambda values, low: any(one >= low for one in values), [given], element, is_range=True
        )
    return Test(f"{path.source}.contains({given.source})", path, operator.contains, [given], element)


# --- indexes and checks -----------------------------------------------------------------------------------------------


def draw_rules(draw: Draw) -> list[Rule]:
    rules: list[Rule] = [_index(draw, f"i{number}") for number in range(draw.randint(1, 3))]
    if draw.chance(0.5):
        # Half of all rows would fail a single condition.
        sides = draw_condition(draw, is_stored=True), draw_condition(draw, is_stored=True, depth=1)
        rules.append(Check("rule", Joined("|", sides)))
    return rules


def _index(draw: Draw, name: str) -> Index:
    where = draw_condition(draw, is_stored=True) if draw.chance(0.4) else None
    lists = [name for name, one in draw.row.fields.items() if one.name == "list" and one.item.is_scalar]
    if lists and draw.chance(0.4):
        return Index(name, (field_path(draw, draw.choice(lists)),), is_each=True, where=where)
    paths = [scalar_path(draw) for _ in range(draw.choice([1, 1, 2]))]
    # `c.a["b"]` and `c.a.b` are the same part.
    parts = {re.sub(r"\['(\w+)'\]", r".\1", path.source): path for path in paths}
    others = [name for name in draw.row.fields if name != "id" and f"c.{name}" not in parts]
    covering = tuple(draw.sample(others, draw.choice([0, 0, 0, 0, 1, 2])))
    return Index(name, tuple(parts.values()), is_unique=draw.chance(0.2), covering=covering, where=where)
