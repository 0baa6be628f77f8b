"""The code of each release: its programs, and its folder of migrations, which `Migrations.make` writes."""

import inspect
import re
import shutil
from pathlib import Path
from typing import Any
from unittest import mock

from pytikv import AsyncTransactionClient
from pytikv.model import Migrations, Table
from pytikv.model.migrations import make
from tests.application.program import Program, Properties
from tests.application.workload.draw import NESTED, Draw
from tests.application.workload.releases import MESSAGE, NOTHING, SERVICES, Release, Releases, View, with_names

# These use fields, so each program needs them with its own names.
_SHARED_SOURCE = "\n".join(
    [
        "from typing import Annotated, Literal",
        "from msgspec import Meta",
        inspect.getsource(Properties),
    ]
)
_IMPORTS = """
from pytikv.model.migrations import Backfill
from tests.application.interruptions import or_failure
from tests.application.nested import on_flat_row
"""
_FUNCTION = """
def fill{number}(row): return or_failure(on_flat_row(row, lambda row: {changes}))
fill{number}.name_in_truth = {name!r}
"""
"""Each file has the same names for its functions, as if it were copied from the last one."""
_REPETITION = """
def {function}(row): return None
{function}.name_in_truth = None
after.insert(sum(isinstance(step, Backfill) for step in after), Backfill({table!r}, {function}))
"""


class Repository:
    def __init__(self, releases: Releases, root: Path, prefix: bytes, common_fields: dict[str, str], seed: int) -> None:
        self.releases = releases
        self.files = [f"# without migrations: {one.changes}" for one in releases[: releases.first_migrated]]
        """The text of each release's migration, as far as they are made."""
        self._draw = Draw(seed, "repository")
        self._root = root
        self._prefix = prefix
        self._common_fields = common_fields
        self._programs: dict[str, Program] = {}

    def __str__(self) -> str:
        lines = []
        for release, text in zip(self.releases, self.files, strict=False):
            names = {id_: name for id_, name in release.names.items() if name != id_}
            lines += [f"# release {release.number}, names: {names}, users: {release.users}", text]
            if release.number < self.releases.first_migrated:
                lines.append(self.releases.whole_view(release.number).declarations(self._common_fields))
        return "\n".join(lines)

    def program(self, view: View) -> Program:
        source = _SHARED_SOURCE + view.declarations(self._common_fields)
        if self._common_fields["meta"] == "nested.Position" and view.class_head != MESSAGE:
            source += "\nRow.make_meta = nested.Position"
        key = f"{view} {source}"
        if key not in self._programs:
            self._programs[key] = Program(source, self._prefix, view.names)
        return self._programs[key]

    def migrations(self, number: int) -> Migrations:
        """Return the folder as a release has it."""
        while len(self.files) <= number:
            self._make(self.releases[len(self.files)])
        return Migrations(self._root / str(number))

    async def make_from_store(self, db: AsyncTransactionClient) -> None:
        """Write the file that adopts the tables, unless that was done before a restore."""
        release = self.releases[self.releases.first_migrated]
        if len(self.files) > release.number:
            return
        migrations, tables = Migrations(self._root / str(release.number)), self._tables(release)
        # `make` takes a blocking client, which cannot run in virtual time. So its read is done ahead.
        stored = await db.run(make.automatic_schemas, [table.schema.place for table in tables])
        assert len(stored) == len(release.tables), "a table has no automatic schema"
        with mock.patch.multiple(make, TransactionClient=AsyncTransactionClient, in_transaction=lambda *_: stored):
            self.files.append(migrations.make(tables, f"release{release.number}", from_store=db).read_text())
        surplus = migrations.make(tables, "again")
        assert surplus is None, f"the stored schemas are not those of the classes:\n{surplus.read_text()}"

    def add_repetitions(self, advice: str) -> None:
        """Add the backfills that a refusal names. They change nothing, because no backfill reads a dropped field."""
        (file,) = re.findall(r"\) to (\w+) (?:directly|at the start)", advice)
        steps = dict.fromkeys(re.findall(r"Backfill\('(\w+)', (\w+)\)", advice))
        text = _IMPORTS + "".join(_REPETITION.format(table=table, function=function) for table, function in steps)
        for path in self._root.glob(f"*/{file}.py"):
            path.write_text(path.read_text() + text)
        self.files[self.releases.first_migrated + int(file[:4]) - 1] += text

    def _tables(self, release: Release) -> list[Table[Any]]:
        programs = [self.program(self.releases.view(release.number, service)) for service in SERVICES]
        return [program.names[name] for program in programs for name in release.tables]

    def _make(self, release: Release) -> None:
        number, answers = release.number, {}
        migrations = Migrations(self._root / str(number))
        if number:
            shutil.copytree(self._root / str(number - 1), migrations.folder)
            answers = _answers(self.releases[number - 1], release)
        tables = self._tables(release)
        path = migrations.make(tables, f"release{number}", **answers)
        assert path is not None, f"make has not noticed {release.changes}"
        self.files.append(_with_backfills(path.read_text(), release))
        path.write_text(self.files[-1])
        # The replaced files stay, for the stores that have skipped releases or were restored.
        file_number = self.releases.file_number(number)
        if file_number > 2 and self._draw.has("squashes", 0.4) and self._draw.chance(0.6):
            self.files[-1] += f"# then {migrations.squash(f'{file_number - 1:04}_release{number - 1}').name}\n"
        if release is self.releases[-1]:
            assert migrations.make(tables, "again") is None, "the files do not lead to the declared tables"


def _answers(old: Release, new: Release) -> dict[str, Any]:
    """Return what `make` would ask for."""
    renames = {
        name: new.names[id_].removeprefix(NESTED) for id_, name in old.names.items() if new.names.get(id_, name) != name
    }
    dropped = {old.names[id_]: field for id_, field in old.fields.items() if id_ not in new.fields}
    added = {new.names[id_]: field for id_, field in new.fields.items() if id_ not in old.fields}
    values = {name: field.safe_value for name, field in dropped.items() if field.is_required}
    values |= {name: field.missing for name, field in added.items() if field.default is NOTHING}

    def in_all_tables(by_name: dict[str, Any]) -> dict[str, Any]:
        # In a union, the record's name is a part of a field's path.
        if "Outside" in new.detail_type:
            by_name = {name.replace(NESTED, f"{NESTED}Detail."): value for name, value in by_name.items()}
        return {f"{table}.{name}": value for table in new.tables for name, value in by_name.items()}

    return {"renames": in_all_tables(renames), "drops": list(in_all_tables(dropped)), "values": in_all_tables(values)}


def _with_backfills(text: str, release: Release) -> str:
    if not release.backfills:
        return text
    functions, steps = [], []
    for number, one in enumerate(release.backfills):
        changes = with_names(one.changes, release.names)
        functions.append(_FUNCTION.format(number=number, changes=changes, name=one.name))
        steps.append(f"Backfill({one.table!r}, fill{number}, keep_updated={one.keeps_updated})")
    later = ", *after" if "\nafter" in text else ""
    return "".join([text, _IMPORTS, *functions, f"after = [{', '.join(steps)}{later}]\n"])
