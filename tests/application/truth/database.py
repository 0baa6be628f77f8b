"""Tables in dicts, with the rules of writes: unique values, checks, references, revisions and expiry."""

import datetime
from collections.abc import Callable, Iterable, Iterator
from typing import Any

from tests.application.truth.answers import Refused
from tests.application.truth.rules import Excluded, HasParent, Rule, Rules, Stored, Unique, rules_of
from tests.application.truth.schema import Index, Key, Reference, Row, Schema, Table, in_order, values_of

PAIRS = "pairs"
"""The entry of `Stored` with the plain keys and their values."""

_EPOCH = datetime.datetime(1970, 1, 1, tzinfo=datetime.UTC)
_MS = datetime.timedelta(milliseconds=1)
_LOGICAL_BITS = 18


def empty(schema: Schema) -> Stored:
    return {name: {} for name in (*schema.tables, PAIRS)}


def time_at(ts: int) -> datetime.datetime:
    return _EPOCH + (ts >> _LOGICAL_BITS) * _MS


def ts_at(time: datetime.datetime) -> int:
    return (time - _EPOCH) // _MS << _LOGICAL_BITS


class Database:
    """What one transaction sees if it runs alone. After `Refused`, the caller must restore `stored`."""

    def __init__(self, schema: Schema, stored: Stored, start_ts: int, rules: Rules | None = None) -> None:
        self.schema = schema
        self.stored = stored
        self.now = time_at(start_ts)
        self.tolerated: set[str] = set()
        """The errors that the present call may raise, but need not."""
        self.expiries: list[int] = []
        """The timestamps before which the transaction must commit."""
        self.answer: Any = None
        """What the present call has really returned. Only the ids of a sequence are taken from it."""
        self._rules = rules or Rules(list(rules_of(schema)))
        self._initial = stored
        self._savepoints: list[Stored] = []

    def copy(self) -> Database:
        """Return the same rows for another transaction."""
        return Database(self.schema, self.stored, ts_at(self.now), self._rules)

    # --- reading ------------------------------------------------------------------------------------------------------

    def is_live(self, table: Table, row: Row) -> bool:
        return "expires" not in table.options or row["until"] is None or row["until"] > self.now

    def rows(self, table: Table) -> list[Row]:
        """Return the live rows in the order of the key."""
        return in_order([row for row in self.stored[table.name].values() if self.is_live(table, row)], table.key)

    def visible(self) -> list[Any]:
        """Return everything that a reader can see."""
        pairs = {key: value for key, value in self.stored[PAIRS].items() if value}
        return [pairs, *map(self.rows, self.schema.tables.values())]

    def get(self, table: Table, key: Key) -> Row | None:
        row = self.stored[table.name].get(key)
        return row if row is not None and self.is_live(table, row) else None

    def get_until_commit(self, table: Table, key: Key) -> Row | None:
        """Like `get`. A row that the transaction has not written must not expire before the commit."""
        row = self.get(table, key)
        if row and row["until"] and row is self._initial[table.name].get(key):
            self.expiries.append(ts_at(row["until"]))
        return row

    def by(self, table: Table, index: Index, values: Key) -> Row | None:
        return next((row for row in self.rows(table) if values in index.entries(row)), None)

    def parent(self, reference: Reference, row: Row) -> Row | None:
        return self.stored[reference.parent].get(values_of(row, reference.fields))

    # --- writing ------------------------------------------------------------------------------------------------------

    def insert(self, table: Table, rows: list[Row]) -> list[Row]:
        taken = ["RowExists" for row in rows if self.get(table, table.key_of(row))]
        return self._store(table, [table.omitted_values | row for row in rows], taken)

    def put(self, table: Table, rows: list[Row]) -> list[Row]:
        stale = ["StaleRow" for row in rows if self._is_stale(table, row)]
        rows = [(self.get(table, table.key_of(row)) or table.omitted_values) | row for row in rows]
        return self._store(table, rows, stale)

    def update(self, table: Table, rows: list[Row], changes: Callable[[Row], Row]) -> list[Row]:
        return self._store(table, [row | changes(row) for row in rows], [])

    def update_and_insert(self, table: Table, changed: list[Row], new: list[Row]) -> tuple[list[Row], list[Row]]:
        """Store both kinds of row in one call. Only the end result must keep the rules."""
        errors = ["RowExists" for row in new if self.get(table, table.key_of(row))]
        changed = self._replace(table, changed)
        new = self._replace(table, [table.omitted_values | row for row in new])
        if errors := [*errors, *self._violations(table, changed + new)]:
            raise Refused(*errors)
        return changed, new

    def delete(self, table: Table, rows: list[Row]) -> list[Row]:
        before, errors = self.stored, []
        self._cascade(table, rows)
        self.tolerated.update(rule.error for rule in self._rules.ending() if self._lost_parents(rule, before))
        for rule in self._rules.references():
            child = self.schema.tables[rule.table]
            if not (orphans := rule.broken_by(self.rows(child), self.stored)):
                continue
            if rule.reference.on_delete != "restrict":
                self._replace(child, [row | {rule.reference.fields[-1]: None} for row in orphans])
                # These rows may be older than a rule that is being added.
                self.tolerated.update(
                    one.error for one in self._rules.uncertain() if self._is_broken(one, child, orphans)
                )
                errors += self._duplicates(child)
            elif self._rules.is_certain[rule]:
                errors.append(rule.error)
            else:
                self.tolerated.add(rule.error)
        if errors:
            raise Refused(*errors)
        return rows

    def tolerate_types_of(self, table: Table, record: Row) -> None:
        """Allow a call to refuse a record that does not fit the stored types, even if it would not store the record."""
        rules = [rule for rule in self._rules.is_certain if isinstance(rule, Excluded)]
        self.tolerated.update(rule.error for rule in rules if self._is_broken(rule, table, [record]))

    def write_pairs(self, pairs: dict[bytes, bytes | None]) -> None:
        self.stored = self.stored | {PAIRS: self.stored[PAIRS] | pairs}

    def remove(self, table: Table, keys: Iterable[Key]) -> None:
        """Take rows away without any rule."""
        gone = set(keys)
        kept = {key: row for key, row in self.stored[table.name].items() if key not in gone}
        self.stored = self.stored | {table.name: kept}

    def _cascade(self, table: Table, rows: list[Row]) -> None:
        self.remove(table, map(table.key_of, rows))
        for rule in self._rules.references():
            child = self.schema.tables[rule.table]
            cascades = rule.reference.parent == table.name and rule.reference.on_delete == "cascade"
            if cascades and (orphans := rule.broken_by(self.rows(child), self.stored)):
                self._cascade(child, orphans)

    def _duplicates(self, table: Table) -> list[str]:
        """A field that is set to None can bring a duplicate into a unique index with a condition."""
        rules = [rule for rule, is_certain in self._rules.is_certain.items() if is_certain and isinstance(rule, Unique)]
        return [rule.error for rule in rules if self._is_broken(rule, table, [])]

    def _lost_parents(self, rule: HasParent, before: Stored) -> bool:
        """Tell whether a delete has removed the parent of a row, which it may have removed too."""
        child = self.schema.tables[rule.table]
        rows = [row for row in before[child.name].values() if self.is_live(child, row)]
        return len(rule.broken_by(rows, self.stored)) > len(rule.broken_by(rows, before))

    def _is_stale(self, table: Table, row: Row) -> bool:
        old = self.get(table, table.key_of(row)) or {"revision": 0}
        return "revision" in table.options and row["revision"] != old["revision"]

    def _store(self, table: Table, rows: list[Row], errors: list[str]) -> list[Row]:
        rows = self._replace(table, rows)
        if errors := [*errors, *self._violations(table, rows)]:
            raise Refused(*errors)
        return rows

    def _replace(self, table: Table, rows: list[Row]) -> list[Row]:
        if "revision" in table.options:
            rows = [row | {"revision": row["revision"] + 1} for row in rows]
        if "updated" in table.options:
            rows = [row | {"modified": self._time_of_write(table, row)} for row in rows]
        self.stored = self.stored | {table.name: self.stored[table.name] | {table.key_of(row): row for row in rows}}
        return rows

    def _time_of_write(self, table: Table, row: Row) -> datetime.datetime:
        """A pessimistic transaction can replace a row that is newer than its start. The time never goes back."""
        old = self.stored[table.name].get(table.key_of(row))
        return max(self.now, old["modified"]) if old else self.now

    def _violations(self, table: Table, written: list[Row]) -> Iterator[str]:
        live = [row for row in written if self.is_live(table, row)]
        for rule, is_certain in self._rules.is_certain.items():
            if not self._is_broken(rule, table, written):
                continue
            # An expired row is not stored if its unique value is taken, and then needs no parent.
            is_excused = isinstance(rule, HasParent) and not self._is_broken(rule, table, live)
            if is_certain and not is_excused:
                yield rule.error
            else:
                self.tolerated.add(rule.error)

    def _is_broken(self, rule: Rule, table: Table, written: list[Row]) -> bool:
        if rule.table != table.name:
            return False
        return bool(rule.broken_by(self.rows(table) if isinstance(rule, Unique) else written, self.stored))

    # --- savepoints ---------------------------------------------------------------------------------------------------

    def begin_savepoint(self) -> None:
        self._savepoints.append(self.stored)

    def release_savepoint(self) -> None:
        self._savepoints.pop()

    def roll_back_savepoint(self) -> None:
        self.stored = self._savepoints.pop()
