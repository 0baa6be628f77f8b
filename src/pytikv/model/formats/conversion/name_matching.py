"""Match loosely spelled columns, such as `Date added`, `orderID` or `_id`, to their fields. No I/O.

This runs after exact names and aliases have been matched, and only if a required field is still missing or a column
would be dropped. A loose match is a guess, so it never overrides a name in `drop_columns`.
"""

from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Final

from pytikv.files.csv_layout import ExpectedColumns, letters_of

AS_JSON: Final = ":json"
"""The suffix of a column name that says that its cells are JSON."""
GIVE_ALIAS: Final = "give its field an alias in pydantic"
"""The advice for a column that matches no field. It names pydantic, because msgspec's aliases change stored rows."""


class NameMatcher:
    """Matches column names to fields by their letters and digits alone.

    Args:
        keeps_any: Whether columns that match no field are acceptable, so that only missing fields need matching.
        may_drop: Returns True if the load may ignore a column.
        is_listed: Returns True if the user has listed a column explicitly in `drop_columns`.
    """

    def __init__(
        self,
        wanted: ExpectedColumns,
        required: Collection[str],
        *,
        keeps_any: bool,
        may_drop: Callable[[str], bool],
        is_listed: Callable[[str], bool],
    ) -> None:
        self._known = frozenset(wanted.known)
        self._required = frozenset(required)
        self._keeps_any = keeps_any
        self._may_drop = may_drop
        self._is_listed = is_listed
        self._fields: dict[str, set[str]] = {}
        for name, field in (*zip(wanted.known, wanted.known, strict=True), *wanted.aliases):
            if not field.endswith(AS_JSON) and (letters := letters_of(name)):
                self._fields.setdefault(letters, set()).add(field)

    def columns(self, columns: Sequence[str]) -> tuple[str, ...]:
        """Replace loosely spelled `columns` by field names. Two columns for one field get the same name."""
        if not self._needs_matching(columns):
            return tuple(columns)
        taken = {name.removesuffix(AS_JSON): name for name in columns if name in self._known}
        exact = frozenset(taken)
        found = []
        for name in columns:
            field = self._field_of(name)
            # If the field also has an exact column, drop this one where that is allowed, and avoid a duplicate.
            if field is None or (field in exact and self._may_drop(name)):
                found.append(name)
            else:
                suffix = AS_JSON if name.endswith(AS_JSON) else ""
                found.append(taken.setdefault(field, field + suffix))
        return tuple(found)

    def beside_their_fields(self, columns: Sequence[str]) -> dict[str, str]:
        """Map each loosely spelled column to its field, but only if that field also has an exactly named column."""
        given = set(columns)
        return {name: field for name in columns if (field := self._field_of(name)) and field in given}

    def _needs_matching(self, columns: Sequence[str]) -> bool:
        given = {name.removesuffix(AS_JSON) for name in columns if name in self._known}
        if not given or not given >= self._required:
            return True
        if self._keeps_any:
            return False
        return not all(self._is_listed(name) for name in columns if name and name not in self._known)

    def _field_of(self, name: str) -> str | None:
        if name in self._known or self._is_listed(name):
            return None
        fields = self._fields.get(letters_of(name.removesuffix(AS_JSON)), ())
        return next(iter(fields)) if len(fields) == 1 else None


def without_aliases(names: Sequence[str], aliases: Mapping[str, str]) -> tuple[str, ...]:
    """Replace aliases in `names` by their field names. An alias stays if its field is already present."""
    found, taken = list(names), set(names)
    for at, name in enumerate(names):
        if name in aliases and aliases[name] not in taken:
            found[at] = aliases[name]
            taken.add(aliases[name])
    return tuple(found)
