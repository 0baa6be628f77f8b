"""An index of the rows that refer to a parent serves the reference. `test_against_sqlite` has generated calls."""

import dataclasses

import pytest

from pytikv.model import Has, Index, Migrations, Ref, ReferenceViolation, SchemaError, Table, columns
from tests.support.deployments import deploy


@dataclasses.dataclass
class Team:
    id: int


@dataclasses.dataclass
class Member:
    id: int
    team: int | None = None
    left: int | None = None


c = columns(Member)
HAS_TEAM = c.team != None  # noqa: E711 (a condition)
IN_TEAMS = Index("team", where=HAS_TEAM, name="in_teams")
MEMBERS = [Member(1, 1), Member(2, 2), Member(3)]


def declare(index, on_delete="restrict"):
    teams = Table("team", Team, key="id")
    return teams, Table("member", Member, key="id", index=[index], refs={"team": Ref(teams, on_delete)})


def fill(db, teams, members):
    teams.put_many(db, [Team(1), Team(2), Team(3)])
    members.put_many(db, MEMBERS)


@pytest.mark.parametrize(
    ("on_delete", "left"), [("cascade", MEMBERS[1:]), ("set_null", [Member(1), *MEMBERS[1:]]), ("restrict", MEMBERS)]
)
def test_a_delete_finds_the_children(db, on_delete, left):
    teams, members = declare(IN_TEAMS, on_delete)
    fill(db, teams, members)
    teams.delete(db, 3)
    if on_delete == "restrict":
        with pytest.raises(ReferenceViolation):
            teams.delete(db, 1)
    else:
        teams.delete(db, 1)
    assert members.select().all(db) == left
    assert members.check(db).is_sound


@pytest.mark.parametrize("where", [c.team > 0, c.left != None, HAS_TEAM & (c.left == None), ~HAS_TEAM], ids=repr)  # noqa: E711
def test_an_index_that_may_lack_a_child_is_refused(where):
    with pytest.raises(SchemaError, match="add index"):
        declare(Index("team", where=where))


@pytest.mark.long
def test_it_can_replace_a_full_index(db):
    fill(db, *declare("team"))
    teams, members = declare(IN_TEAMS)
    members.build_index(db, IN_TEAMS.name)
    members.drop_index(db, "team")
    assert members.check(db).is_sound
    with pytest.raises(ReferenceViolation):
        teams.delete(db, 1)


@pytest.mark.long
def test_it_serves_a_program_that_does_not_know_the_children(db, tmp_path):
    migrations, tables = Migrations(tmp_path), declare(IN_TEAMS, "cascade")
    migrations.make(list(tables), "initial")
    migrations.apply(db)
    fill(db, *tables)
    Table("team", Team, key="id").delete(db, 1)
    assert tables[1].select().all(db) == MEMBERS[1:]


def test_the_index_finds_the_children_of_the_parents_that_a_query_chooses(db):
    teams, members = declare(IN_TEAMS)
    fill(db, teams, members)
    assert members.select(Has(teams.select(id=2))).all(db) == [Member(2, 2)]
    others = members.select(~Has(teams.select(id=2))).allow_scan().order_by("id")
    assert others.all(db) == [Member(1, 1), Member(3)]


def before_the_reference():
    return Table("team", Team, key="id"), Table("member", Member, key="id")


@pytest.mark.long
def test_a_table_with_rows_gets_the_reference_with_its_adoption(db, migrations):
    fill(db, *before_the_reference())
    deploy(db, migrations, declare(IN_TEAMS))
    earlier_teams, _ = before_the_reference()
    with pytest.raises(ReferenceViolation):
        earlier_teams.delete(db, 1)


@pytest.mark.long
def test_a_migration_adds_the_reference_to_a_table_with_rows(db, tmp_path):
    migrations, before, after = Migrations(tmp_path), before_the_reference(), declare(IN_TEAMS, "cascade")
    migrations.make(list(before), "initial")
    migrations.apply(db)
    fill(db, *before)
    migrations.make(list(after), "teams")
    migrations.apply(db)
    migrations.finish(db)
    before[0].delete(db, 1)
    assert after[1].select().all(db) == MEMBERS[1:]


def test_a_subquery_or_none_finds_the_rows_that_the_index_leaves_out(db):
    teams, members = declare(IN_TEAMS)
    fill(db, teams, members)
    query = members.select(c.team.in_(teams.select(id=2).values("id")) | (c.team == None))  # noqa: E711
    assert sorted(member.id for member in query.allow_scan().all(db)) == [2, 3]
    assert query.allow_scan().count(db) == 2
