"""Generates the pull requests of a team. Each makes one small change to one of two tables, and gets its own file."""

import copy
import dataclasses
import itertools
import random
from typing import Any, Literal

from pytikv.model import Index, Table, columns

TABLES = ("left", "right")
FUNCTION = """
from pytikv.model.migrations import Backfill
def visit(row): return {{"visits": row["visits"] + 1}}
after = [Backfill({table!r}, visit)]
"""


@dataclasses.dataclass
class Column:
    """A field. All rows have its first value, which each of its types allows."""

    name: str
    members: int = 1
    is_nullable: bool = False
    has_default: bool = False
    index: str = ""
    check: int = 0

    @property
    def hint(self) -> Any:
        hint = Literal[tuple(f"v{number}" for number in range(self.members))]
        return hint | None if self.is_nullable else hint


Columns = dict[int, Column]


@dataclasses.dataclass
class Commit:
    """The columns of each table by their numbers, and what else the file has."""

    tables: dict[str, Columns]
    changed: str = ""
    kind: str = "classes"

    def declared(self, name: str) -> Table[Any]:
        own = self.tables[name].values()
        fields = [(one.name, one.hint, *["v0"] * one.has_default) for one in own]
        cls = dataclasses.make_dataclass("Row", [("id", int), ("visits", int, 0), *fields], kw_only=True)
        c = columns(cls)
        forms = {"plain": {}, "covering": {"covering": ["visits"]}}
        indexes = [Index(one.name, **forms[one.index]) for one in own if one.index]
        checks = {f"c{at}": c[one.name] != f"v{one.check}" for at, one in self.tables[name].items() if one.check}
        return Table(name, cls, key="id", index=indexes, checks=checks)

    def row(self, name: str, key: int) -> dict[str, Any]:
        return {"id": key, **{one.name: "v0" for one in self.tables[name].values()}}

    def make(self, migrations, earlier: Commit | None = None, name: str = "next"):
        """Write the file that leads here from an earlier commit."""
        renames, drops = {}, []
        for table, old in earlier.tables.items() if earlier else ():
            for number, column in old.items():
                path, new = f"{table}.{column.name}", self.tables[table].get(number)
                if new is None:
                    drops.append(path)
                elif new.name != column.name:
                    renames[path] = new.name
        answers = {"renames": renames, "drops": drops, "values": dict.fromkeys(drops, "v0")}
        return migrations.make(list(map(self.declared, TABLES)), name, **answers)


class Team:
    def __init__(self, seed: int, *, prefers_new: bool = False) -> None:
        self._prefers_new = prefers_new
        """Whether most changes meet on the newest field, and not on the oldest."""
        self.rng = random.Random(seed)
        self._numbers = itertools.count()
        self.first = Commit({table: dict(self._column(has_default=False) for _ in range(2)) for table in TABLES})

    def _column(self, *, has_default: bool) -> tuple[int, Column]:
        number = next(self._numbers)
        return number, Column(f"f{number}", self.rng.randint(1, 2), has_default=has_default)

    def merge(self, migrations, last: Commit, table: str = "", suffix: str = "next") -> Commit:
        """Draw a pull request, and write its file."""
        rng = self.rng
        commit = Commit(copy.deepcopy(last.tables), table or rng.choice(TABLES))
        if rng.random() < 0.15:
            commit.kind = rng.choice(["function", "function", "empty"])
            path = migrations.make([], suffix, empty=True)
            if commit.kind == "function":
                path.write_text(path.read_text() + FUNCTION.format(table=commit.changed))
            return commit
        while True:
            self._edit(commit.tables[commit.changed])
            if commit.tables != last.tables and commit.make(migrations, last, suffix):
                return commit

    def _edit(self, own: Columns) -> None:
        rng = self.rng
        # Most changes meet on one field.
        number = rng.choice([max(own) if self._prefers_new else min(own)] * 2 + [*own])
        if self._prefers_new and not own[max(own)].has_default:
            own.update([self._column(has_default=True)])
            return
        column = own[number]
        match rng.choice(["add", "drop", "rename", "members", "members", "none", "index", "index", "check"]):
            case "add":
                own.update([self._column(has_default=True)])
            case "drop" if len(own) > 1:
                del own[number]
            case "rename":
                column.name = f"f{next(self._numbers)}"
            case "members":
                column.members = rng.choice([column.members + 1, column.members + 1, max(column.members - 1, 1)])
                column.check = min(column.check, column.members - 1)
            case "none":
                column.is_nullable = not column.is_nullable
            case "index":
                column.index = rng.choice(["", "plain", "covering"])
            case "check":
                column.check = rng.randrange(column.members)
