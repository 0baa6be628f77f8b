"""Draws the conditions of partial indexes and checks, and conditions that nearly or barely imply them."""

from collections.abc import Sequence

from tests.application.truth.schema import Table
from tests.application.truth.stated import COMPARISONS, SIGNS, Field, Joined, Leaf, Negated, Stated
from tests.application.workload.close_values import beside
from tests.application.workload.draw import Draw

TEXTS = ("status", "code", "note", "status.lower()", "code.casefold()", "word", "blob")
_NUMBERS = ("size", "id", "tenant", "tags.length()")
_OTHER_BOUND = {"<": "<=", "<=": "<", ">": ">=", ">=": ">"}


def draw_stated(draw: Draw, table: Table, fields: Sequence[str], depth: int = 0) -> Stated:
    if depth == 2 or draw.chance(0.75 if depth else 0.4):
        return draw_leaf(draw, table, draw.choice(fields))
    if draw.chance(0.25):
        return Negated(draw_stated(draw, table, fields, depth + 1))
    fields = draw.some(fields, 1, 3)
    return Joined(draw.choice("&|"), tuple(draw_stated(draw, table, fields, depth + 1) for _ in range(2)))


def draw_leaf(draw: Draw, table: Table, field: str) -> Leaf:
    if field == "tags":
        return Leaf(field, "contains", draw.value(table, "tag"))
    if field == "hint":
        return Leaf(field, draw.choice(["==", "!="]), draw.choice([None, None, 1]))
    if field in _NUMBERS and draw.chance(0.2):
        return Leaf(field, draw.choice(list(SIGNS)), Field(draw.choice([one for one in _NUMBERS if one != field])))
    if field in TEXTS and draw.chance(0.4):
        method = draw.choice(["startswith", "startswith", "endswith", "contains"])
        return Leaf(field, method, part_of_text(draw, draw.present(table, field), method))
    if draw.chance(0.5):
        return draw_bound(draw, table, field)
    if draw.chance(0.6):
        return Leaf(field, draw.choice(["==", "!="]), draw.value(table, field))
    return Leaf(field, "in_", [draw.value(table, field) for _ in range(draw.randint(1, 3))])


def draw_bound(draw: Draw, table: Table, field: str) -> Leaf:
    return Leaf(field, draw.choice(list(COMPARISONS)), draw.present(table, field))


def part_of_text(draw: Draw, text: str | bytes, method: str) -> str | bytes:
    """Draw an argument for a method such as `endswith`. Some come from the wrong end of the text."""
    if draw.chance(0.9 if "startswith" in method else 0.3):
        return text[: draw.randrange(6)]
    return text[-draw.randint(1, 4) :][: draw.choice([None, None, 2])]


def with_each_sign(draw: Draw, stated: Stated) -> list[Stated]:
    """Return a condition with each other sign in one of its comparisons."""
    match stated:
        case Joined(sign, parts):
            changed, *others = draw.sample(parts, len(parts))
            return [Joined(sign, (one, *others)) for one in with_each_sign(draw, changed)]
        case Negated(inner):
            return list(map(Negated, with_each_sign(draw, inner)))
        case Leaf(field, _, Field(other)):
            return [Leaf(other, sign, Field(field)) for sign in SIGNS]
        # A query warns if it asks whether UNSET is less than a value.
        case Leaf(field, own, operand) if own in SIGNS and operand is not None and field != "hint":
            return [Leaf(field, sign, operand) for sign in SIGNS if sign != own]
    return [stated]


def resembling(draw: Draw, table: Table, stated: Stated) -> Stated:
    """Return a condition with a small change, after which it may or may not imply the original."""
    match stated:
        case Joined(sign, parts):
            changed = tuple(resembling(draw, table, part) if draw.chance(0.5) else part for part in parts)
            return draw.choice([Joined(sign, changed), Joined(draw.choice("&|"), changed), draw.choice(changed)])
        case Negated(inner):
            changed = resembling(draw, table, inner)
            return Negated(changed) if draw.chance(0.7) else changed
    changed = _resembling_leaf(draw, table, stated)
    if draw.chance(0.2):
        return Joined(draw.choice("&||"), (changed, draw_leaf(draw, table, draw.choice([stated.field, "size"]))))
    return Negated(changed) if draw.chance(0.15) else changed


def _resembling_leaf(draw: Draw, table: Table, leaf: Leaf) -> Leaf:
    field, sign, operand = leaf.field, leaf.sign, leaf.operand
    if isinstance(operand, Field):
        left, right = draw.sample([field, operand.name], 2)
        return Leaf(left, draw.choice(list(SIGNS)), Field(right))
    if sign == "in_":
        sign, operand = "==", draw.choice(operand)
    if operand is None or field in ("tags", "hint") or draw.chance(0.15):
        return draw_leaf(draw, table, field)
    if sign not in SIGNS:
        return Leaf(field, sign, draw.choice([operand[:-1], operand[1:], draw.present(table, field)]))
    if field in _NUMBERS and draw.chance(0.1):
        return Leaf(draw.choice(_NUMBERS), sign, operand)
    if draw.chance(0.4):
        operand = beside(draw, field, operand)
    if draw.chance(0.2):
        return Leaf(field, "in_", [operand, draw.value(table, field)])
    return Leaf(field, draw.choice([sign, _OTHER_BOUND.get(sign, sign), draw.choice(list(SIGNS))]), operand)
