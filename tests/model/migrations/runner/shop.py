"""Folders and classes for the tests of the runner."""

import dataclasses
import tempfile
import textwrap

from pytikv.model import Migrations, Table
from pytikv.model.schema.definition import stored_form
from pytikv.model.storage.location import TableLocation

USER = 'CreateTable("user", [Field("id", int), Field("email", str), Field("credit", int, missing=0)], key="id"%s)'
ORDER = 'CreateTable("order", [Field("id", int), Field("user", int)], key="id", index=["user"]%s)'
RAISE = """
def add_one(row):
    return {"credit": row["credit"] + 1}
"""
BACKFILL = 'Backfill("user", add_one)'


@dataclasses.dataclass
class User:
    id: int
    email: str
    credit: int = 0


@dataclasses.dataclass
class Order:
    id: int
    user: int


def users(**options):
    return Table("user", User, key="id", **options)


def orders(**options):
    return Table("order", Order, key="id", index=["user"], **options)


def fill(db, count=5, **options):
    users(**options).put_many(db, [User(at, f"{at}@shop", at) for at in range(count)])


def rows(db, name="user"):
    return Table.reflect(db, name).select().allow_scan().all(db)


def column(db, field="credit"):
    return [row[field] for row in rows(db)]


def stored_schema(db, name="user", prefix=b""):
    place = TableLocation(name, prefix, is_text=False)
    return stored_form.decode(db.snapshot().get(place.schema_key), place)


def pairs(db):
    return dict(db.snapshot().scan())


def texts(steps):
    return [step.description for step in steps]


class Folder(Migrations):
    def write(self, number, before="", after="", code="", name="step"):
        """Write or replace a file. Each list is given as the text between its brackets."""
        self.folder.mkdir(parents=True, exist_ok=True)
        for old in self.folder.glob(f"{number:04}_*.py"):
            old.unlink()
        parent = next((path.stem for path in self.folder.glob(f"{number - 1:04}_*.py")), None)
        lines = ["from pytikv.model.migrations import *", f"parent = {parent!r}", textwrap.dedent(code)]
        text = "\n".join([*lines, f"before = [{before}]", f"after = [{after}]"])
        (self.folder / f"{number:04}_{name}.py").write_text(text)
        return self

    def release(self, number):
        """Return a copy with the first files."""
        copy = Folder(tempfile.mkdtemp(dir=self.folder.parent))
        for path in sorted(self.folder.glob("*.py"))[:number]:
            (copy.folder / path.name).write_text(path.read_text())
        return copy

    def deploy(self, db, **options):
        return texts([*self.apply(db, **options), *self.finish(db, **options)])

    def states(self, db):
        return [one.state for one in self.status(db)]
