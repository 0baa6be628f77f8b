"""Generated histories of classes. `Folder.make` checks that both releases fit, and a second `make` finds nothing."""

import pytest

from pytikv.model.schemas.declared import schema_of
from tests.model.making.histories import History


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


@pytest.mark.long(after=1)
@pytest.mark.parametrize("seed", range(12))
def test_replaying_the_files_gives_the_schema_of_the_classes(folder, seed):
    history = History(seed)
    for _ in range(5):
        table = history.release().table
        folder.make(table, **history.answers)
        assert meaning(folder.finished["history"]) == meaning(schema_of(table))
        history.edit()
