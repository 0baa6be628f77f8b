"""A folder of migrations for tests that need no store."""

import dataclasses
import textwrap
from pathlib import Path
from typing import Any

import pydantic

from pytikv.model import Table
from pytikv.model.migrations.files import load, replay
from pytikv.model.migrations.make import make
from pytikv.model.schema.definition.declared import schema_of
from pytikv.model.schema.definition.fit import Fit, fit
from pytikv.model.schema.definition.schema import StoredSchema
from pytikv.model.schema.definition.source import one_line
from pytikv.model.schema.definition.stored_form import decode, encode


def record(name: str = "Row", /, **fields: Any) -> Any:
    """Return a dataclass. Each field is a type, or a type and a default."""
    listed = [(field, *given) if isinstance(given, tuple) else (field, given) for field, given in fields.items()]
    return dataclasses.make_dataclass(name, listed, kw_only=True)


def model(name: str = "Row", /, **fields: Any) -> Any:
    """Like `record` with pydantic, which allows more unions."""
    return pydantic.create_model(
        name, **{field: one if isinstance(one, tuple) else (one, ...) for field, one in fields.items()}
    )


def table(fields: dict[str, Any] | type, name: str = "made", **options: Any) -> Table[Any]:
    cls = record(id=int, **fields) if isinstance(fields, dict) else fields
    return Table(name, cls, **{"key": "id", **options})


def fitted(declared: Table[Any], schemas: dict[str, StoredSchema]) -> Fit:
    return fit(schema_of(declared), schemas[declared.name])


class Folder:
    def __init__(self, path: Path) -> None:
        self.path = path
        self._deployed: list[StoredSchema] = []

    @property
    def finished(self) -> dict[str, StoredSchema]:
        return replay(load(self.path))

    @property
    def applied(self) -> dict[str, StoredSchema]:
        """The schemas between `apply` and `finish` of the last file."""
        *earlier, last = load(self.path)
        schemas = replay([*earlier, dataclasses.replace(last, after=())])
        for step in last.after:
            schemas.update({name: step.announce(schemas[name]) for name in step.tables})
        return schemas

    def make(self, *tables: Table[Any], **answers: Any) -> tuple[list[str], list[str]]:
        """Make a file, check what must hold for every file, and return the steps of `before` and `after`."""
        path = make(self.path, tables, "next", **answers)
        declared, applied = list(map(schema_of, tables)), self.applied
        for one in (*self._deployed, *declared):
            fit(one, applied[one.name])
            assert decode(encode(applied[one.name]), one.place) == applied[one.name]
        self._deployed = declared
        if path is None:
            return [], []
        assert make(self.path, tables, "again") is None
        self.text = path.read_text()
        last: Any = load(self.path)[-1]
        return [one_line(step.source()) for step in last.before], [one_line(step.source()) for step in last.after]

    def write(self, name: str, parent: str | None, text: str) -> None:
        self.path.mkdir(exist_ok=True)
        head = f"from typing import *\nfrom pytikv.model.migrations import *\nparent = {parent!r}\n"
        (self.path / f"{name}.py").write_text(head + textwrap.dedent(text))
