"""Generated histories of two services and a script on one table, compared with what each value means.

No read is wrong without an error, no harmless release is refused, and no program is stopped by another's write.
"""

import copy
import itertools
import random

import pytest

from pytikv.backup import backup, restore
from pytikv.model import RowError, SchemaError, apply, plan
from pytikv.model.catalog import leases
from tests.model.inferred.changed_tables import db, restart, table

__all__ = ["db"]

SHARED = {"seen": (bool, False)}
FIRST = {
    # Each service has a type of its own, since a new field in place of one of the same type may be a rename.
    str: ({"mail": (str | None, None), "nick": (str, "")}, {"unique": ["mail"]}),
    int: ({"level": (int, 1), "credit": (int, 0)}, {"index": ["level"]}),
}


class History:
    def __init__(self, db, folder, seed):
        self.db, self.folder, self.random = db, folder, random.Random(seed)
        self.numbers = itertools.count(1)
        self.rows = {}
        """The values that each row stores."""
        self.meant = {"seen": False}
        """What a row means that lacks a field."""
        self.releases = {hint: [] for hint in FIRST}
        """The fields of the releases that each service can still run, the newest last."""
        self.saved = None
        self.log = []
        # Either the services have taken turns twice, or they have just begun to share an older table.
        if seed % 2:
            apply(db, [table(**SHARED)])
        for hint in FIRST if seed % 2 else (*FIRST, *FIRST):
            self.deploy(hint, self.with_field(hint, (self.releases[hint] or [SHARED | FIRST[hint][0]])[-1]))
            self.apply(hint)

    def table(self, hint, fields):
        return table(**fields, options=FIRST[hint][1])

    def value(self, name):
        number = next(self.numbers)
        if name == "seen":
            return number % 2 == 0
        return number if isinstance(self.meant[name], int) else f"text {number}"

    def with_field(self, hint, fields):
        number = next(self.numbers)
        return fields | {f"field{number}": (hint, hint(number))}

    def own_field(self, fields):
        return self.random.choice([name for name in fields if name not in ("seen", "mail", "level")])

    def deploy(self, hint, fields):
        one = self.table(hint, fields)
        assert [step for step in plan(self.db, [one]) if step.is_refused] == []
        one.get(self.db, 0)
        self.meant = {name: default for name, (_, default) in fields.items()} | self.meant
        # The release before goes on running, as in a rolling deployment.
        self.releases[hint] = [*self.releases[hint][-1:], fields]

    def program(self):
        hint = self.random.choice(list(FIRST))
        fields = self.random.choice(self.releases[hint])
        if self.random.random() < 0.6:
            return self.table(hint, fields), fields
        # A script has some fields of a service, and declares no index.
        fields = {name: one for name, one in fields.items() if self.random.random() < 0.4}
        return table(**fields), fields

    # --- the steps ----------------------------------------------------------------------------------------------------

    def write(self, hint):
        one, fields = self.program()
        key, kind = self.random.randrange(5), self.random.choice(["put", "update", "update", "delete"])
        values = {name: self.value(name) for name in fields if kind == "put" or self.random.random() < 0.5}
        self.log.append((kind, key, list(fields)))
        if kind == "delete":
            one.delete(self.db, key)
            self.rows.pop(key, None)
        elif kind == "put":
            one.put(self.db, one.cls(key, **values))
            self.rows[key] = self.rows.get(key, {}) | values
        elif values and one.update(self.db, key, **values):
            self.rows[key] = {name: self.meant[name] for name in fields} | self.rows[key] | values

    def add_field(self, hint):
        self.deploy(hint, self.with_field(hint, self.releases[hint][-1]))

    def roll_back(self, hint):
        restart(self.db)
        self.table(hint, self.releases[hint][0]).get(self.db, 0)

    def apply(self, hint):
        self.releases[hint] = self.releases[hint][-1:]
        apply(self.db, [self.table(hint, self.releases[hint][0])])

    def migrate(self, hint):
        self.apply(hint)
        (fields,) = self.releases[hint]
        self.table(hint, fields).migrate(self.db)
        for key, row in self.rows.items():
            self.rows[key] = {name: self.meant[name] for name in fields} | row

    def remove_field(self, hint):
        fields = self.releases[hint][-1]
        if len(fields) > 4:
            self.apply(hint)
            removed = self.own_field(fields)
            self.deploy(hint, {name: one for name, one in fields.items() if name != removed})
            self.random.choice([self.apply, self.migrate])(hint)

    def change_default(self, hint):
        self.migrate(hint)
        (fields,) = self.releases[hint]
        name = self.own_field(fields)
        self.meant[name] = self.value(name)
        self.deploy(hint, fields | {name: (hint, self.meant[name])})
        self.apply(hint)

    def harm(self, hint):
        fields = dict(self.releases[hint][-1])
        name, kind = self.own_field(fields), self.random.choice(["default", "type", "rename"])
        if kind == "default":
            if all(name in row for row in self.rows.values()):
                return
            fields[name] = (hint, self.value(name))
        elif kind == "type":
            fields[name] = (float if hint is int else bytes, self.meant[name] if hint is int else b"")
        else:
            # A release is known to have a field once it has written.
            self.apply(hint)
            fields[f"renamed{next(self.numbers)}"] = fields.pop(name)
        self.log.append((kind, name))
        with pytest.raises((SchemaError, RowError)):
            self.table(hint, fields).select().all(self.db)

    def back_up(self, hint):
        path = self.folder / str(next(self.numbers))
        backup(self.db, path, kind="txn")
        self.saved = path, copy.deepcopy(self.rows), copy.deepcopy(self.releases), dict(self.meant)

    def restore(self, hint):
        if self.saved is None:
            return
        path, rows, releases, meant = self.saved
        restore(path, self.db, tables=["t"], replace=True)
        restart(self.db)
        self.rows, self.meant = copy.deepcopy(rows), self.meant | meant
        for hint in FIRST:
            running, before = self.releases[hint][-1], releases[hint][-1]
            self.releases[hint] = copy.deepcopy(releases[hint])
            # A release that has only added fields since the backup goes on. For others, the rows go back with the code.
            if running != before and running.items() >= before.items():
                self.meant |= {name: default for name, (_, default) in running.items()}
                self.deploy(hint, running)

    def step(self):
        steps = [self.add_field, self.roll_back, self.apply, self.migrate, self.remove_field, self.change_default]
        step = self.random.choice([*steps, self.back_up, self.restore, *[self.harm] * 2, *[self.write] * 10])
        hint = self.random.choice(list(FIRST))
        self.log.append((step.__name__, hint.__name__))
        step(hint)

    def check(self):
        for hint, releases in self.releases.items():
            one = self.table(hint, fields := releases[-1])
            meant = [
                one.cls(key, **{name: row.get(name, self.meant[name]) for name in fields})
                for key, row in sorted(self.rows.items())
            ]
            assert one.select().all(self.db) == meant
            (indexed,) = itertools.chain(*FIRST[hint][1].values())
            for row in meant:
                assert row in one.select(**{indexed: getattr(row, indexed)}).all(self.db)


@pytest.mark.long
@pytest.mark.parametrize("seed", range(5))
def test_two_services_and_a_script_share_a_table(db, tmp_path, monkeypatch, seed):
    monkeypatch.setattr(leases, "LEASE_S", 0.01)
    history = History(db, tmp_path, seed)
    try:
        for _ in range(30):
            history.step()
            history.check()
    except BaseException as error:
        error.add_note("\n".join(map(str, history.log)))
        raise
    for hint, releases in history.releases.items():
        assert history.table(hint, releases[-1]).check(db).problems == []
