"""The protobuf tables that version 0.7.0 has stored, with their schemas and migration files, keep their meaning.

`python -m tests.model.binding.messages.test_stored_samples` wrote `samples-0.7.0` with that version. Do not renew the
samples. Each one comes from the function `write_NAME`.
"""

from pathlib import Path

import pytest

from pytikv.model import CheckViolation, SchemaError, UniqueViolation
from tests.model.binding.messages.releases import Releases
from tests.support.frozen import freeze, opened

SAMPLES = Path(__file__).with_name("samples-0.7.0")
OTHERS = {"Home": "string city = 1", "Level": {"NONE": 0, "HIGH": 3}}
KEPT = "sint32 credit = 3; Home home = 4; Level level = 5; oneof way string sms = 6; map<string, int32> marks = 7"
FIRST = f"string mail = 2; {KEPT}; bytes photo = 8"
SECOND = f"string email = 2; {KEPT}; oneof way bool post = 9"


@pytest.fixture
def releases(request, tmp_path):
    with opened(SAMPLES / f"{request.param}.json", tmp_path) as db:
        yield releases_in(db)


def sample(*names):
    return pytest.mark.parametrize("releases", names, indirect=True)


def releases_in(db):
    return Releases(db, Path("migrations"), "tuple")


def users(releases, fields, unique):
    return releases.table(fields, lambda c: {"checks": {"limit": c.credit >= -10}}, unique=[unique], **OTHERS)


def ada(table, **fields):
    return table.cls(id=1, credit=-7, home={"city": "Oslo"}, level=3, sms="47", marks={"a": 1}, **fields)


def write_automatic(db):
    """The first write has stored the schema. The catalog row has its digest in `protobuf_schema`."""
    first = users(releases_in(db), FIRST, "mail")
    first.put_many(db, [ada(first, mail="ada@shop", photo=b"\xff"), first.cls(id=2, mail="bob@shop")])


def write_adopted(db):
    """A migration has adopted the table, and is not finished."""
    write_automatic(db)
    releases = releases_in(db)
    releases.apply(users(releases, FIRST, "mail"))


def write_migrated(db):
    """A finished second migration has renamed `mail`, dropped `photo`, and added `post` to the oneof."""
    write_adopted(db)
    releases = releases_in(db)
    releases.finish()
    releases.deploy(users(releases, SECOND, "email"), renames={"user.mail": "email"}, drops=["user.photo"])


@sample("automatic", "adopted")
def test_rows_are_read_whole_and_a_smaller_message_keeps_them_whole(releases):
    db, first, script = releases.db, users(releases, FIRST, "mail"), releases.table("string mail = 2")
    assert first.select().all(db) == [ada(first, mail="ada@shop", photo=b"\xff"), first.cls(id=2, mail="bob@shop")]
    script.put(db, script.cls(id=1, mail="ada@home"))
    assert first.by(db, mail="ada@home") == ada(first, mail="ada@home", photo=b"\xff")
    assert first.check(db).problems == []


@pytest.mark.parametrize(
    ("releases", "name"), [("automatic", "mail"), ("adopted", "mail"), ("migrated", "email")], indirect=["releases"]
)
def test_the_rules_are_enforced_for_a_message_that_declares_none(releases, name):
    db, script = releases.db, releases.table(f"string {name} = 2; sint32 credit = 3")
    with pytest.raises(UniqueViolation):
        script.put(db, script.cls(id=3, **{name: "ada@shop"}))
    with pytest.raises(CheckViolation, match="limit"):
        script.put(db, script.cls(id=3, credit=-11))


@sample("automatic", "adopted", "migrated")
def test_a_message_that_would_misread_a_number_is_refused(releases):
    assert releases.table("sint32 credit = 3").get(releases.db, 1).credit == -7
    for fields in ("int32 credit = 3", "sint32 debt = 3"):
        with pytest.raises(SchemaError, match=r"credit|debt"):
            releases.table(fields).get(releases.db, 1)


@sample("adopted")
def test_the_adoption_is_finished(releases):
    assert [one.state for one in releases.migrations.status(releases.db)] == ["applied"]
    releases.finish()
    assert [one.state for one in releases.migrations.status(releases.db)] == ["finished"]
    assert releases.migrations.make([users(releases, FIRST, "mail")], "nothing") is None


@sample("migrated")
def test_the_migration_files_match_the_database_and_the_message(releases):
    db, second = releases.db, users(releases, SECOND, "email")
    assert [one.state for one in releases.migrations.status(db)] == ["finished", "finished"]
    assert (releases.migrations.apply(db), releases.migrations.make([second], "nothing")) == ([], None)
    assert second.select().all(db) == [ada(second, email="ada@shop"), second.cls(id=2, email="bob@shop")]


@sample("migrated")
def test_the_number_of_a_dropped_field_stays_reserved(releases):
    with pytest.raises(SchemaError, match="dropped"):
        releases.table("bytes photo = 8").get(releases.db, 1)
    with pytest.raises(SchemaError, match="8"):
        releases.apply(users(releases, f"{SECOND}; string note = 8", "email"))


if __name__ == "__main__":
    for write in [function for name, function in globals().items() if name.startswith("write_")]:
        freeze(write, SAMPLES)
