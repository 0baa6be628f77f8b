"""Deploy the releases of a protobuf table."""

import textwrap

from pytikv.model import Migrations, Table, columns
from tests.support.messages import message
from tests.support.table_parts import inner_table

ID = "int64 id = 1; "


class Releases:
    def __init__(self, db, path, keys):
        self.db = db
        self.path = path
        self.keys = keys
        self.migrations = Migrations(path)

    def table(self, fields, rules=lambda c: {}, /, name="user", **options):
        """Declare a table whose message also has an id. Options with a capital letter are further messages."""
        others = {word: options.pop(word) for word in list(options) if word[0].isupper() or word == "syntax"}
        cls = message(ID + fields, **others)
        return Table(name, cls, key="id", keys=self.keys, **options, **rules(columns(cls)))

    def make(self, *tables, **answers):
        """Return the text of the next file. A second one must not be needed."""
        path = self.migrations.make(tables, "change", **answers)
        assert self.migrations.make(tables, "again") is None
        return path.read_text()

    def apply(self, *tables, **answers):
        self.make(*tables, **answers)
        self.migrations.apply(self.db)
        return tables[0]

    def finish(self):
        self.migrations.finish(self.db)

    def deploy(self, *tables, **answers):
        self.apply(*tables, **answers)
        self.finish()
        return tables[0]

    def write(self, text):
        """Add a file with the given `before` and `after`."""
        names = sorted(path.stem for path in self.path.glob("0*.py"))
        head = f"from typing import *\nfrom pytikv.model.migrations import *\nparent = {(names or [None])[-1]!r}\n"
        self.path.mkdir(exist_ok=True)
        (self.path / f"{len(names) + 1:04}_written.py").write_text(head + textwrap.dedent(text))

    def row_key(self, table, key):
        layout = inner_table(table).layout
        return layout.row_key(layout.encoded(key))

    def stored(self, table, key):
        """Return the message of a row without groups, as another program reads it."""
        value = self.db.snapshot().get(self.row_key(table, key))
        return value if self.keys == "text" else value.removeprefix(b"\x03\x00")

    def store(self, table, key, body):
        """Write a row as another program does."""
        with self.db.begin() as txn:
            txn.put(self.row_key(table, key), body if self.keys == "text" else b"\x03\x00" + body)
