"""Generated histories of classes. `Folder.make` checks that both releases fit, and a second `make` finds nothing."""

import shutil

import pytest

import pytikv
from pytikv.model import Migrations, SchemaError
from pytikv.model.schema.definition.declared import schema_of
from tests.model.migrations.make.histories import History
from tests.support.cases import seed_cases


def bare(type_):
    """Leave out what depends on the history: stored names, missing values, and the names of classes."""
    if isinstance(type_, list):
        return list(map(bare, type_))
    if not isinstance(type_, dict):
        return type_
    if "properties" in type_:
        return {member.get("x-name", name): bare(member) for name, member in type_["properties"].items()}
    return {word: bare(one) for word, one in type_.items() if word not in ("default", "x-name", "x-retired-names")}


def meaning(schema):
    indexes = {(index.parts, index.where) for index in schema.indexes.values()}
    return bare(schema.record.type), schema.key, indexes, schema.checks


@pytest.mark.parametrize("seed", seed_cases(6, in_ci=2))
def test_replaying_the_files_gives_the_schema_of_the_classes(folder, seed):
    history = History(seed)
    for _ in range(5):
        table = history.release().table
        folder.make(table, **history.answers)
        assert meaning(folder.finished["history"]) == meaning(schema_of(table))
        history.edit()


def use(db, history, rows, *releases):
    """Let each release add a row, and then read all rows and write one back."""
    for release in releases:
        rows.append(release.row.sample(len(rows)))
        release.table.insert(db, release.record(rows[-1]))
    for release in (*releases, releases[0]):
        for row in rows:
            history.complete(row, release.row)
        records = list(map(release.record, rows))
        assert release.table.select().allow_scan().all(db) == records
        release.table.put(db, records[-1])


@pytest.mark.long
@pytest.mark.parametrize("seed", [101, 102])
def test_two_releases_read_the_rows_of_each_other(tmp_path, seed):
    history, migrations, rows, running = History(seed), Migrations(tmp_path), [], []
    with pytikv.connect("embedded://:memory:") as db:
        for _ in range(4):
            running = [*running[-1:], history.release()]
            migrations.make([running[-1].table], "next", **history.answers)
            migrations.apply(db)
            use(db, history, rows, *running)
            migrations.finish(db)
            history.edit()
        use(db, history, rows, running[-1])
        assert not running[-1].table.check(db).problems


@pytest.mark.long
@pytest.mark.parametrize("seed", [201, 202])
def test_a_release_that_apply_accepts_before_finish_works(tmp_path, seed):
    history, migrations, rows, running = History(seed), Migrations(tmp_path / "next"), [], []
    deployed = Migrations(tmp_path / "deployed")
    with pytikv.connect("embedded://:memory:") as db:
        for _ in range(4):
            running = [*running[-1:], history.release()]
            migrations.make([running[-1].table], "next", **history.answers)
            try:
                migrations.apply(db)
            except SchemaError:
                deployed.finish(db)
                migrations.apply(db)
            shutil.copytree(migrations.folder, deployed.folder, dirs_exist_ok=True)
            use(db, history, rows, *running)
            history.edit()
        migrations.finish(db)
        use(db, history, rows, running[-1])
