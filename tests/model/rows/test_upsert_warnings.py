"""`upsert` warns at the program's line if defaults replace stored values. Its explicit forms do not warn."""

import asyncio
import dataclasses
import itertools
import math
import secrets
import warnings

import msgspec
import pydantic
import pytest
from google.protobuf.type_pb2 import EnumValue

import pytikv
from pytikv.model import Table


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


def test_an_asyncio_client_warns_too():
    users = users_of(User)

    async def main():
        async with pytikv.connect_async("embedded://:memory:") as db:
            await users.put(db, User(1, "a@b", "Ada", 5))
            await users.upsert(db, User(1, "a@b", "Ada"), by="email")

    with pytest.warns(UserWarning, match="upsert replaces") as caught:
        asyncio.run(main())
    assert [one.filename for one in caught] == [__file__]
