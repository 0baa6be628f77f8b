"""A program whose tables are all managed never imports `model.inferred`, and fingerprints none of its code."""

import subprocess
import sys

import pytest

TABLES = """
import datetime, pydantic
from pytikv.model import Index, Ref, Table, columns

class User(pydantic.BaseModel):
    id: int
    email: str

    @pydantic.field_validator("email")
    @classmethod
    def trimmed(cls, email):
        return email.strip()

class Login(pydantic.BaseModel):
    id: int
    user: int
    until: datetime.datetime | None = None

users = Table("user", User, key="id", unique=[Index(columns(User).email.lower())], version=1)
refs = {"user": Ref(users, on_delete="cascade")}
logins = Table("login", Login, key="id", index=["user"], expires="until", refs=refs)
"""

PROGRAM = """
import os, pickle, sys, traceback
from pytikv.introspection.code_texts import Reader

def stop(*arguments):
    # An exception could be caught.
    traceback.print_stack(limit=16)
    os._exit(1)

class Guard:
    def find_spec(self, name, path=None, target=None):
        if name.startswith("pytikv.model.inferred"):
            stop()

sys.meta_path.insert(0, Guard())
Reader.text = stop

import pytikv
from pytikv.backup import backup, restore
from pytikv.model import Migrations, Sweeper, Table
from pytikv.model.bulk import load
from pytikv.model.export import export
from pytikv.tools.cli import main
from tables import Login, User, logins, users

migrations, url = Migrations("migrations"), f"embedded://{os.getcwd()}/store"
migrations.make([users, logins], "initial")
with pytikv.connect(url) as db:
    migrations.apply(db)
    for client in (db, db.with_options(strict=False)):
        with users.watch(client) as changes:
            users.insert(client, User(id=1, email="Ann"))
            next(iter(changes))
        with client.batch() as batch:
            batch.put(logins, Login(id=1, user=1))
        users.update(client, 1, email="Bob")
        assert users.select(users.c.email.lower() == "bob").all(client) == users.get_many(client, [1])
        assert logins.select(user=1).count(client) == 1
        export(client, users, "users.jsonl")
        users.delete(client, 1)
    load(db, users, "users.jsonl")

    users = Table("user", User, key="id", index=["email"], version=1)
    migrations.make([users, logins], "index")
    migrations.apply(db), migrations.finish(db), migrations.status(db)
    users.select().allow_scan().backfill(db, lambda user: {"email": "Cy"}, name="rename")
    assert users.check(db, name="nightly").is_sound
    users.index_report(db), users.needs_migration(db), logins.sweep(db), logins.truncate(db)
    users._declaration_for_workers()
    backup(db, "backup")
    restore("backup", db, tables=["user"], replace=True)
    migrations.apply(db)
    assert pickle.loads(pickle.dumps(users)).get(db, 1).email == Table.reflect(db, "user").get(db, 1)["email"] == "Cy"

sys.modules["tables"].users = users
for command in ("table ls", "table show login", "table get user 1 --tables tables", "doctor --tables tables"):
    sys.argv = ["pytikv", *command.split(), "--url", url]
    try:
        main()
    except SystemExit as end:
        # The doctor also warns of a busy machine.
        assert not end.code or command.startswith("doctor"), command

print("done", flush=True)
with pytikv.connect(url) as db:
    Table("unmanaged", User, key="id").get(db, 1)
"""


@pytest.mark.long
@pytest.mark.process
def test_only_a_table_without_migrations_needs_the_inference(tmp_path):
    (tmp_path / "tables.py").write_text(TABLES)
    (tmp_path / "program.py").write_text(PROGRAM)
    done = subprocess.run([sys.executable, "program.py"], cwd=tmp_path, capture_output=True, text=True, check=False)
    assert done.stdout.endswith("done\n"), done.stdout + done.stderr
    assert "2 tables, nothing to do" in done.stdout
    # The last line of the program shows that the guard works.
    assert "_import_inference" in done.stderr
