"""Indexes with computed parts and conditions: their declaration, their entries, and the queries that use them."""

import dataclasses
import datetime
import pickle

import msgspec
import pydantic
import pytest
from google.protobuf.descriptor_pb2 import FileDescriptorProto

from pytikv.model import (
    CheckViolation,
    Count,
    CursorError,
    Desc,
    Index,
    Max,
    Ref,
    RowError,
    SchemaError,
    Table,
    UniqueViolation,
    columns,
)
from pytikv.model.expressions import evaluation, expression_json
from tests.model.expressions.users import ANN, BOB, IS_LIVE, LOGIN, OLD_ANN, USERS, Address, Role, User, c


def filled(db, **options):
    users = Table("user", User, key="id", **options)
    users.put_many(db, USERS)
    return users


@pytest.mark.parametrize("options", [{}, {"keys": "text"}, {"shards": 2}, {"groups": {"more": ["tags"]}}], ids=str)
def test_a_login_ignores_case_and_deleted_rows(db, options):
    users = pickle.loads(pickle.dumps(filled(db, unique=[LOGIN], **options)))
    query = users.select(c.email.lower() == "ann@x", deleted=None)
    assert "index 'login';" in query.explain()
    assert query.all(db) == [ANN]
    with pytest.raises(UniqueViolation, match="login"):
        users.update(db, 2, deleted=None)

    users.update(db, 1, deleted=8)
    users.update(db, 2, deleted=None)
    assert query.values("email").all(db) == ["ANN@x"]
    assert not users.check(db).problems


def test_a_query_that_does_not_state_the_condition_is_told_to(db):
    query = filled(db, unique=[LOGIN]).select(c.email.lower() == "ann@x")
    with pytest.raises(RowError, match=r"add the condition c\.deleted == None"):
        query.all(db)
    assert query.allow_scan().all(db) == [ANN, OLD_ANN]
    assert query.using("login").all(db) == [ANN]


@pytest.mark.parametrize(
    ("where", "stated", "found"),
    [
        (c.credit > 0, c.credit > 0, [ANN, BOB]),
        (c.credit > 0, c.credit >= 10, [BOB]),
        (c.credit > c.spent, c.spent < c.credit, [ANN, BOB]),
        (c.credit > 0, c.credit.in_([5, 6]), [ANN]),
        (~IS_LIVE, c.deleted < 9, [OLD_ANN]),
        (c.role != Role.GUEST, c.role == "Admin", [BOB]),
        (IS_LIVE & c.tags.contains("b"), c.tags.contains("b") & (c.spent == 0) & IS_LIVE, [BOB]),
        (IS_LIVE | (c.spent > 0), c.spent == 2, [OLD_ANN]),
        (c.spent > c.credit, c.spent > c.credit, [OLD_ANN]),
    ],
    ids=lambda value: repr(value)[:30],
)
def test_a_query_may_be_narrower_than_the_condition(db, where, stated, found):
    query = filled(db, index=[Index("email", where=where)]).select(stated).allow_scan()
    assert "index 'email'" in query.explain()
    assert query.order_by("email").all(db) == found
    assert query.count(db) == len(found)


def test_the_results_of_a_subquery_never_choose_a_partial_index(db):
    users = filled(db, index=[Index("credit", where=c.credit > 0)])
    credits = users.select().values("credit")
    assert users.select(c.credit.in_(credits)).allow_scan().all(db) == USERS
    assert users.select(c.spent.in_(credits), id=1).all(db) == [ANN]


def test_a_rule_for_the_live_rows_does_not_compete_with_a_search(db):
    users = filled(db, unique=[LOGIN], index=["spent", Index("id", where=c.credit > 9, name="rich")])
    assert "login" not in users.select(IS_LIVE, spent=0).explain()
    assert "rich" in users.select(c.credit > 9, spent=0).explain()


def test_a_union_uses_the_index_of_each_term(db):
    users = filled(db, unique=[LOGIN], index=[Index("id", where=c.spent > 0)])
    query = users.select(((c.email.lower() == "ann@x") & IS_LIVE) | (c.spent > 1))
    assert sorted(query.values("id").all(db)) == [1, 2]


def test_an_index_that_is_not_built_is_not_used(db):
    filled(db, index=["spent"])
    users = Table("user", User, key="id", index=["spent", Index("id", where=IS_LIVE)])
    assert users.select(IS_LIVE, spent=0).all(db) == [ANN, BOB]
    with pytest.raises(SchemaError, match="build"):
        users.select(IS_LIVE).all(db)
    users.build_index(db, "id")
    assert users.select(IS_LIVE).all(db) == [ANN, BOB]


def test_computed_and_nested_parts_serve_like_fields(db):
    users = filled(db, index=[c.address.city, (c.role.lower(), Desc(c.tags.length())), c.email.casefold()])
    assert list(users.schema.indexes) == ["address_city", "role_lower_tags_length", "email_casefold"]
    assert users.select(users.c.address["city"] > "C").all(db) == [ANN]
    assert users.select().order_by(c.address.city).all(db) == [OLD_ANN, BOB, ANN]
    assert users.select(c.role.lower() == "guest").order_by(c.tags.length()).all(db) == [OLD_ANN, ANN]
    assert users.select(c.email.casefold().startswith("bob@strass")).all(db) == [BOB]
    assert users.select().count_by(db, c.email.casefold()) == {"ann@x": 2, "bob@strasse": 1}
    assert users.select().aggregate(db, most=Max(c.email.length())) == {"most": 10}
    groups = users.select().group_by(c.role.lower()).aggregate(db, n=Count())
    assert groups == [{"role.lower()": "admin", "n": 1}, {"role.lower()": "guest", "n": 2}]


def test_functions_need_no_index(db):
    users = filled(db)
    assert users.select(c.domain.lower() == "x").allow_scan().all(db) == [ANN, OLD_ANN]
    assert users.select().order_by(Desc(c.email.length())).allow_sort().first(db) == BOB
    assert users.update(db, 1, email=c.email.lower(), spent=c.tags.length() + 1).email == "ann@x"
    with pytest.raises(RowError, match=r"declare Index\(c\.email\.lower\(\)\)"):
        users.select().order_by(c.email.lower()).all(db)


def test_a_nested_field_wins_over_a_function(db):
    assert filled(db, index=c.address.length).select(c.address.length == 3).all(db) == [ANN]


def test_a_list_is_compared_with_the_conditions_once_for_all_parents(db, monkeypatch):
    days = [datetime.datetime(2026, 1, day, tzinfo=datetime.UTC) for day in range(1, 29)]
    cls = dataclasses.make_dataclass("Visit", [("id", int), ("user", int), ("day", datetime.datetime)])
    users, day = filled(db), columns(cls).day
    index = ["user", Index("user", "day", where=day >= days[0])]
    visits = Table("visit", cls, key="id", index=index, refs={"user": Ref(users)})
    visits.put(db, cls(1, 3, days[1]))
    query, compared = users.select().with_children(visits.select(day.in_(days))), []
    monkeypatch.setattr(evaluation, "holds", lambda *values: compared.append(values) or True)
    monkeypatch.setattr(expression_json, "_encoded_constant", None)
    assert [len(found) for _, found in query.all(db)] == [0, 0, 1]
    assert len(compared) < len(days)


def test_a_cursor_belongs_to_its_condition(db):
    users = filled(db, index=[Index("id", where=c.credit > 0)])
    first = users.select(c.credit > 0).limit(1).page(db)
    assert users.select(c.credit > 0).limit(1).page(db, cursor=first.cursor).rows == [BOB]
    with pytest.raises(CursorError):
        users.select(c.credit > 1).limit(1).page(db, cursor=first.cursor)


def test_upsert_finds_a_row_by_a_computed_part(db):
    users = filled(db, unique=[LOGIN])
    found = users.upsert(db, User(9, "aNN@x", credit=6), by=c.email.lower(), update=["credit"])
    assert found == dataclasses.replace(ANN, credit=6)


def test_a_reference_can_use_an_index_with_a_computed_part(db):
    refs = {"deleted": Ref("user", "cascade")}
    users = Table("user", User, key="id", unique=[("deleted", c.email.lower())], refs=refs)
    users.put_many(db, [User(7, "x"), *USERS])
    users.delete(db, 7)
    assert users.select().all(db) == [ANN, BOB]


class Struct(msgspec.Struct, rename="upper"):
    name: str
    package: str | None = None


class Model(pydantic.BaseModel):
    name: str
    package: str | None = None


@pytest.mark.parametrize("cls", [Struct, Model, FileDescriptorProto])
def test_each_kind_of_class(db, cls):
    c = columns(cls)
    files = Table("file", cls, key="name", unique=[Index(c.package.lower(), where=c.name.length() == 1)])
    files.put_many(db, [cls(name="a", package="P"), cls(name="b"), cls(name="c"), cls(name="dd", package="p")])
    assert files.select(c.package.lower() == "p", c.name.length() == 1).values("name").all(db) == ["a"]
    with pytest.raises(UniqueViolation):
        Table("file", cls, key="name").update(db, "b", package="p")


@pytest.mark.parametrize(
    ("index", "text"),
    [
        (Index(c.domain.lower()), "cannot use the property 'domain'"),
        (Index(c.address.label), "a property computes it"),
        (Index(c.credit + 1), "an indexed value must be a column"),
        (Index(c.email.lower), "an indexed value must be a column"),
        (Index(columns(Address).city), r"use columns\(User\)"),
        (Index("id", where=c.deleted), "must compare a column"),
        (Index("id", where=c.deleted is None), "or a condition, not False"),
        (Index("id", where=c.domain == "x"), "cannot use the property"),
        (Index("id", where=c.email.icontains("x")), "casefold"),
        (Index("id", where=c.tags == []), "cannot be stored"),
        (Index("id", where=c.address == c.address), "compare their fields"),
        (Index("id", where=c.tags.length() > 0), "group 'more' cannot contain 'tags'"),
    ],
)
def test_what_cannot_be_stored_is_refused(index, text):
    with pytest.raises(SchemaError, match=f"table 'user'.*{text}"):
        Table("user", User, key="id", index=[index], groups={"more": ["tags"]})


@pytest.mark.parametrize(
    ("build", "text"),
    [
        (lambda users: c.missing, "class User has no field 'missing'"),
        (lambda users: c.credit.lower(), r"'credit' of class User contains int or None, which has no lower\(\)"),
        (lambda users: c.email.length() == "3", "contains int"),
        (lambda users: c.email < c.credit, "cannot compare it with c.credit"),
        (lambda users: c.email == columns(Address).city, "a field of the same row"),
        (lambda users: users.select(columns(Address).city == "x"), "of class Address"),
        (lambda users: users.select().values(c.email.lower()), "is a computed value"),
    ],
)
def test_a_wrong_column_is_refused_at_once(build, text):
    with pytest.raises(RowError, match=text):
        build(Table("user", User, key="id"))


def test_by_does_not_choose_between_partial_indexes(db):
    users = filled(db, unique=[Index("email", where=c.role == role, name=role.name) for role in Role])
    with pytest.raises(RowError, match="several partial indexes over email"):
        users.by(db, email=BOB.email)
    assert users.select(email=BOB.email, role=Role.ADMIN).one(db) == BOB


def test_the_children_of_a_row_are_in_an_index_of_the_rows_that_have_a_parent(db):
    linked = Index("deleted", "spent", where=c.deleted != None, name="linked")  # noqa: E711 (a condition)
    users = Table("user", User, key="id", index=["deleted", linked], refs={"deleted": Ref("user")})
    children = [User(id, "", deleted=1, spent=-id) for id in (2, 3)]
    users.put_many(db, [ANN, *children])
    for query in users.select(), users.select(c.deleted != None):  # noqa: E711 (a condition)
        assert users.select(id=1).with_children(query.order_by("spent")).all(db) == [(ANN, children[::-1])]
    # This question is also about None, which the index lacks.
    others = users.select(c.spent <= 0).allow_scan().values("deleted")
    assert users.select(~c.deleted.in_(others), id=1).all(db) == []


@pytest.mark.parametrize(
    "read",
    [
        lambda users, db: users.select(email="Ann@X", deleted=None).all(db),
        lambda users, db: users.select(c.credit == 5, IS_LIVE).order_by(c.email.lower()).limit(1).all(db),
        lambda users, db: users.select(lambda user: user.credit == 5, deleted=None).all(db),
        lambda users, db: users.select((c.id == 1) | (c.spent == 9), deleted=None).all(db),
    ],
)
def test_the_condition_of_a_partial_index_does_not_hide_a_scan(db, read):
    users = filled(db, unique=[LOGIN])
    with pytest.warns(UserWarning, match=r"may read all rows of the partial index 'login'.*allow_scan") as warned:
        assert read(users, db) == [ANN]
    assert [one.filename for one in warned] == [__file__]
    assert "Ann" not in str(warned[0].message)
    # A second warning would fail the test.
    assert read(users, db) == [ANN]


def test_queries_that_mean_to_read_a_partial_index_or_can_search_give_no_warning(db):
    users = filled(db, unique=[LOGIN], index=["spent", Index("role", where=c.credit > 0)])
    others = Table("other", User, key="id")
    others.put_many(db, USERS)
    by_email = users.select(email="Ann@X", deleted=None)
    queries = [
        by_email.allow_scan(),
        by_email.using("login"),
        by_email.where(spent=0),
        users.select((c.email.lower() == "ann@x") | (c.id == 9), deleted=None),
        users.select(c.id.in_(others.select(id=1).values("id")), deleted=None),
    ]
    assert [query.all(db) for query in queries] == [[ANN]] * len(queries)
    assert users.select(deleted=None).count(db) == 2
    assert others.select(others.c.id.in_(by_email.values("id")), id=1).all(db) == [ANN]
    assert ANN in users.select(c.credit > 0, deleted=None).all(db)


def test_a_narrower_condition_and_a_subquery_that_is_read_whole_scan_a_partial_index_too(db):
    users = filled(db, unique=[LOGIN], index=[Index("role", where=c.credit > 0)])
    others = Table("other", User, key="id", index=["spent"])
    others.put_many(db, USERS)
    with pytest.warns(UserWarning, match="query by credit, so the query may read all rows of the partial index 'role'"):
        assert users.select(c.credit == 5).all(db) == [ANN]
    spent = users.select(email="Ann@X", deleted=None).values("spent")
    with pytest.warns(UserWarning, match="query by email, so the query may read all rows of the partial index 'login'"):
        assert ANN in others.select(others.c.spent.in_(spent)).all(db)


def test_by_computes_the_parts_of_a_unique_index(db):
    users = filled(db, unique=[LOGIN, Index(c.address.city.casefold(), "spent")])
    assert users.by(db, email="aNN@x") == ANN
    assert users.by(db, email="nobody@x") is None
    assert users.by(db, address=Address("bern"), spent=0) == BOB
    with db.begin(pessimistic=True) as txn:
        assert users.by_for_update(txn, email="BOB@straße") == BOB
    with pytest.raises(RowError, match="several rows with None"):
        users.by(db, address=None, spent=0)
    with pytest.raises(RowError, match="'email'"):
        users.by(db, email=5)


def test_by_computes_nothing_from_none_or_from_an_element_of_a_list(db):
    users = Table("user", User, key="id", unique=[LOGIN, Index("tags", c.email.lower(), each="tags")])
    users.put(db, ANN)
    assert users.by(db, tags="a", email="ANN@X") == ANN
    assert users.by(db, tags="z", email="ANN@X") is None
    with pytest.raises(RowError, match="several rows with None in index 'login'"):
        users.by(db, email=None)


def test_by_prefers_the_field_itself_and_does_not_choose_between_computed_parts(db):
    assert filled(db, unique=[LOGIN, "email"]).by(db, email="ANN@x") == OLD_ANN
    twice = Table("twice", User, key="id", unique=[c.email.lower(), c.email.casefold()])
    with pytest.raises(RowError, match=r"several unique indexes .*email\.lower\(\); email\.casefold\(\)\): use select"):
        twice.by(db, email="a")


def test_a_rule_may_look_for_a_key_in_a_dict_of_records(db):
    part = dataclasses.make_dataclass("Part", [("size", int)])
    kit = dataclasses.make_dataclass("Kit", [("id", int), ("parts", dict[int, part])])
    kits = Table("kit", kit, key="id", checks={"has_base": columns(kit).parts.contains(1)})
    kits.put(db, kit(1, {1: part(5)}))
    with pytest.raises(CheckViolation):
        kits.put(db, kit(2, {2: part(5)}))
