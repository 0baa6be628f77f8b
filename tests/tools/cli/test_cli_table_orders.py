"""`table query` plans by the rules of `select`, but accepts the order of an index where `select` would ask for one."""

import dataclasses

import pytest

from pytikv.model import Index, Table


@dataclasses.dataclass
class Visit:
    id: int
    age: int
    rank: int
    city: str
    tags: list[str]


VISITS = [Visit(id, 30 - id // 2, id % 2, "ab"[id % 2], [f"t{id % 3}x"]) for id in range(7, 13)]


@pytest.fixture
def query(run, new_place):
    place = new_place()
    with place.connect() as db:
        index = [("age", "rank"), "city", Index("tags", each="tags")]
        Table("visit", Visit, key="id", index=index).put_many(db, VISITS)
        Table("text", Visit, key="id", index=["city"], keys="text").put_many(db, VISITS)
    return lambda words: run("table", "query", *words.split(), "--field", "id", "--url", place.url)


@pytest.mark.long
def test_rows_come_in_the_order_of_the_index_or_in_the_given_one(query):
    for words, ids in {
        "visit age>=25 --limit 3": [10, 11, 8],
        "visit age>=25 --limit 3 --reverse": [7, 9, 8],
        "visit age>=25 city=b": [7, 9, 11],
        "visit --order-by age": [12, 10, 11, 8, 9, 7],
        "visit --order-by age --reverse": [7, 9, 8, 11, 10, 12],
        "visit city=b --order-by city --reverse": [11, 9, 7],
        "visit --index city --reverse": [11, 9, 7, 12, 10, 8],
        "visit tags^=t1": [7, 10],
        "visit tags=t0x..t2x": [],
        "text --reverse": [9, 8, 7, 12, 11, 10],
        "text city=a --reverse --limit 2": [8, 12],
    }.items():
        assert list(map(int, query(words).out.split())) == ids, words


@pytest.mark.long
def test_alternatives_on_two_fields_need_no_scan(query):
    assert sorted(map(int, query("visit age=24 or city=b").out.split())) == [7, 9, 11, 12]
    assert query("visit age=24 or city=b --count").out == "4\n"


@pytest.mark.long
def test_errors_name_options_and_no_methods(query):
    for words, advice in {
        "visit rank=1": "add --scan",
        "visit age=24 or city=b --reverse": "add --scan",
        "visit --order-by rank": "sort the output of --json",
        "visit --order-by rank --index city": "leave out --index",
        "text --order-by id:desc": "leave out --order-by, and add --reverse",
    }.items():
        error = query(words).err
        assert advice in error, words
        assert "()" not in error, words
