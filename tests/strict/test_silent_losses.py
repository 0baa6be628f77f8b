"""Calls that may lose something warn at the program's line, and still do what they did. Their clear forms are quiet."""

import asyncio
import dataclasses
import functools
import itertools
import math
import secrets
import sys
import warnings

import msgspec
import pydantic
import pytest
from google.protobuf.type_pb2 import EnumValue

import pytikv
from pytikv.model import Table
from pytikv.model.patterns import Adaptive

URL = "embedded://:memory:"


@pytest.fixture
def db():
    with pytikv.connect(URL) as client:
        yield client


# --- with_options -----------------------------------------------------------------------------------------------------


def test_leaving_strictness_warns_that_it_ends_serializability(db):
    with pytest.warns(UserWarning, match='add isolation="serializable"') as caught:
        assert db.with_options(strict=False).config.isolation == "SI"
    assert [one.filename for one in caught] == [__file__]


@pytest.mark.parametrize("isolation", ["SI", "serializable"])
def test_an_isolation_that_was_given_at_any_time_needs_no_warning(db, isolation):
    assert db.with_options(strict=False, isolation=isolation).config.isolation == isolation
    assert db.with_options(isolation=isolation).with_options(strict=False).config.isolation == isolation
    with pytikv.connect(f"{URL}?isolation={isolation}") as other:
        assert other.with_options(strict=False).config.isolation == isolation


def test_a_client_that_was_not_strict_loses_nothing():
    with pytikv.TransactionClient.connect(URL) as db:
        assert db.with_options(strict=False).config.isolation == "SI"


# --- keywords of run --------------------------------------------------------------------------------------------------


def open_ticket(txn, number, priority="normal"):
    return priority


@functools.wraps(open_ticket)
def decorated(*args, **keywords):
    return open_ticket(*args, **keywords)


class Desk:
    def __call__(self, txn, number, *, priority="normal"):
        return priority


@pytest.mark.parametrize("function", [open_ticket, decorated, Desk(), Desk().__call__, functools.partial(open_ticket)])
def test_run_warns_of_an_option_that_its_function_names_too(db, function):
    with pytest.warns(UserWarning, match="run takes priority= as its own option") as caught:
        assert db.run(function, 1, priority="high") == "normal"
    assert [one.filename for one in caught] == [__file__]


def test_run_warns_if_its_function_takes_any_keyword(db):
    with pytest.warns(UserWarning, match="run takes priority="):
        assert db.run(lambda txn, **fields: fields, priority="high") == {}


def test_the_other_keywords_of_run_warn_too(db):
    with pytest.warns(UserWarning, match="run takes attempts="):
        assert db.run(lambda txn, attempts=0: attempts, attempts=3) == 0
    with pytest.warns(UserWarning, match="run takes keys="):
        assert Adaptive(db).run(lambda txn, keys=(): keys, keys=[b"k"]) == ()


def test_run_is_quiet_if_the_function_gets_a_value_or_names_no_option(db):
    assert db.run(open_ticket, 1, "urgent", priority="high") == "urgent"
    assert db.run(functools.partial(open_ticket, priority="urgent"), 1, priority="high") == "urgent"
    assert db.run(open_ticket, 1, attempts=3) == "normal"
    assert db.run(lambda *args, **priority: priority, priority="high") == {}
    assert db.run(functools.partial(lambda txn, **fields: fields, a=1), priority="high") == {"a": 1}
    assert db.run(type, priority="high") is pytikv.Transaction


@pytest.mark.skipif(sys.version_info < (3, 14), reason="annotations are evaluated when a function is defined")
def test_run_does_not_need_the_annotations_of_its_function(db):
    def annotated(txn: OnlyForTypeCheckers, priority="normal"):  # noqa: F821  # the name must be missing
        return priority

    assert db.run(annotated, "urgent", priority="high") == "urgent"


# --- upsert -----------------------------------------------------------------------------------------------------------


@dataclasses.dataclass
class User:
    id: int
    email: str
    name: str
    credit: int = 0
    token: str = dataclasses.field(default_factory=secrets.token_hex)
    score: float = math.nan


class UserStruct(msgspec.Struct):
    id: int
    email: str
    name: str
    credit: int = 0
    token: str = msgspec.field(default_factory=secrets.token_hex)


class UserModel(pydantic.BaseModel):
    id: int
    email: str
    name: str
    credit: int = 0
    token: str = pydantic.Field(default_factory=secrets.token_hex)


def users_of(cls):
    return Table("user", cls, key="id", unique=["email"], codec="msgpack")


@pytest.mark.parametrize("cls", [User, UserStruct, UserModel])
def test_upsert_by_an_index_warns_if_defaults_replace_stored_values(db, cls):
    users = users_of(cls)
    old = users.upsert(db, cls(id=1, email="a@b", name="Ada", credit=5), by="email")
    # Only a model knows that its token has come from the factory.
    names = "'credit', 'token'" if cls is UserModel else "'credit'"
    with pytest.warns(UserWarning, match=rf"'user'.*values of {names} by .* update=\[") as caught:
        new = users.upsert(db, cls(id=2, email="a@b", name="Ada L."), by="email")
    assert (new.id, new.name, new.credit) == (1, "Ada L.", 0)
    assert [one.filename for one in caught] == [__file__]
    assert old.token not in str(caught[0].message)


def test_upsert_warns_in_no_other_case(db, recwarn):
    warnings.simplefilter("always")
    users = users_of(User)
    for old, new, by, update in itertools.product((0, 5), (0, 5, 7), (None, "id", "email"), (None, ["credit"])):
        users.put(db, User(1, "a@b", "Ada", old, "token"))
        recwarn.clear()
        assert users.upsert(db, User(1, "a@b", "Ada L.", new, "token"), by=by, update=update).credit == new
        assert len(recwarn) == ((old, new, update) == (5, 0, None) and by is not None)


@pytest.mark.parametrize("cls", [User, UserStruct, UserModel])
def test_a_given_value_of_a_field_with_a_factory_is_no_default(db, cls):
    users = users_of(cls)
    users.put(db, cls(id=1, email="a@b", name="Ada", token="old"))
    assert users.upsert(db, cls(id=1, email="a@b", name="Ada", token="new"), by="email").token == "new"


def test_a_model_knows_which_values_were_given(db):
    users = users_of(UserModel)
    users.put(db, UserModel(id=1, email="a@b", name="Ada", credit=5))
    assert users.upsert(db, UserModel(id=1, email="a@b", name="Ada", credit=0, token="new"), by="email").credit == 0


def test_the_unset_fields_of_a_message_are_defaults(db):
    values = Table("value", EnumValue, key="name")
    values.put(db, EnumValue(name="a", number=5))
    assert values.upsert(db, EnumValue(name="a", number=6), by="name").number == 6
    with pytest.warns(UserWarning, match="values of 'number' by"):
        values.upsert(db, EnumValue(name="a"), by="name")


def test_an_upsert_whose_warning_is_an_error_writes_nothing(db):
    users = users_of(User)
    users.put(db, User(1, "a@b", "Ada", 5))
    with pytest.raises(UserWarning, match="upsert replaces"):
        users.upsert(db, User(1, "a@b", "Ada"), by="email")
    assert users.get(db, 1).credit == 5


def test_an_asyncio_client_gives_all_three_warnings():
    users = users_of(User)

    async def register(txn, priority="normal"):
        await users.put(txn, User(1, "a@b", "Ada", 5))

    async def main():
        async with pytikv.connect_async(URL) as db:
            db.with_options(strict=False)
            await db.run(register, priority="high")
            await users.upsert(db, User(1, "a@b", "Ada"), by="email")

    with pytest.warns(UserWarning, match="write skew|own option|upsert replaces") as caught:
        asyncio.run(main())
    assert [one.filename for one in caught] == [__file__] * 3
