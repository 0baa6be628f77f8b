"""The commands show references, and keep them."""

import dataclasses
import json

import pytest

import pytikv
from pytikv.model import Ref, Table
from tests.support.table_parts import row_key_of


@dataclasses.dataclass
class Owner:
    id: int


@dataclasses.dataclass
class Pet:
    id: int
    owner: int | None = None


@dataclasses.dataclass
class Visit:
    id: int
    payer: int
    pet: int


owners = Table("owner", Owner, key="id")
pets = Table("pet", Pet, key="id", index=["owner"], refs={"owner": Ref(owners, "cascade")})
UNRELATED = [Table("owner", Owner, key="id"), Table("pet", Pet, key="id", index=["owner"])]
BOTH = ("--tables", __name__)


@pytest.fixture(autouse=True)
def rows(url):
    with pytikv.TransactionClient.connect(url) as db:
        owners.put_many(db, [Owner(1), Owner(2)])
        pets.put(db, Pet(1, 1))


@pytest.mark.parametrize("flags", [(), BOTH])
def test_show_has_the_references_in_both_directions(run, flags):
    assert "ref owner\towner, on delete cascade\tready\n" in run("table", "show", "pet", *flags).out
    assert "child pet\towner, on delete cascade\tready\n" in run("table", "show", "owner", *flags).out
    assert json.loads(run("table", "show", "pet", "--json", *flags).out)["refs"] == [
        {"table": "pet", "fields": ["owner"], "parent": "owner", "on_delete": "cascade", "state": "ready"}
    ]


def test_check_names_an_orphan_and_leaves_it(run, url):
    with pytikv.TransactionClient.connect(url) as db:
        db.run(lambda txn: txn.delete(row_key_of(owners, 1)))
    done = run("table", "check", "pet", "--repair", *BOTH)
    assert (done.code, done.out) == (1, "1 row, 1 entries, 1 wrong, 0 repaired\n")
    assert "the row 1 has 1 in 'owner', and table 'owner' has no such row" in done.err
    assert "rows of table 'pet' refer to missing rows; insert the parents" in done.err


def test_a_delete_that_cascades_needs_a_confirmation(run):
    done = run("table", "delete", "owner", "1", *BOTH)
    assert (done.code, "which also deletes its rows of table 'pet'" in done.err) == (2, True)
    assert run("table", "delete", "owner", "2", *BOTH).code == 0
    assert run("table", "delete", "owner", "1", "--yes", *BOTH).code == 0


@pytest.mark.parametrize("words", [("drop", "owner"), ("drop", "owner", *BOTH), ("truncate", "owner", *BOTH)])
def test_a_parent_with_children_is_not_emptied(run, words):
    done = run("table", *words, "--yes")
    assert (done.code, "the reference 'owner' of table 'pet' refers to its rows" in done.err) == (1, True)
    assert run("table", "query", "owner", "--count").out == "2\n"


@pytest.mark.parametrize(("module", "reason"), [(__name__, "table 'owner'"), (f"{__name__}:UNRELATED", "to 'owner'")])
def test_no_command_writes_an_orphan(run, tmp_path, module, reason):
    (tmp_path / "pets.csv").write_text("id,owner\n7,7\n")
    commands = [("put", "pet", '{"id": 7, "owner": 7}'), ("update", "pet", "1", "--set", "owner=7")]
    for words in (*commands, ("load", "pet", str(tmp_path / "pets.csv"))):
        done = run("table", *words, "--tables", module)
        assert (done.code > 0, reason in done.err) == (True, True)
    assert run("table", "query", "pet", "--json").json_lines() == [{"id": 1, "owner": 1}]


def test_a_module_without_the_stored_cascade_deletes_no_child(run):
    words = "table", "delete", "owner", "1", "--tables", f"{__name__}:UNRELATED"
    done = run(*words)
    assert (done.code, "which also deletes its rows of table 'pet'" in done.err) == (2, True)
    done = run(*words, "--yes")
    assert (done.code > 0, "on_delete='cascade', but is declared without it" in done.err) == (True, True)
    assert run("table", "query", "pet", "--count").out == "1\n"


def test_a_delete_asks_although_a_child_restricts_it_that_the_cascade_removes(run, url):
    refs = {"payer": Ref(owners), "pet": Ref(pets, "cascade")}
    visits = Table("visit", Visit, key="id", index=["payer", "pet"], refs=refs)
    with pytikv.TransactionClient.connect(url) as db:
        visits.put(db, Visit(1, 1, 1))
    done = run("table", "delete", "owner", "1", *BOTH)
    assert (done.code, "which also deletes its rows of table 'pet'" in done.err) == (2, True)
