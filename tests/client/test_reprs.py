"""What a prompt or a log shows of clients, options and tables."""

import dataclasses
import functools

import pytest

import pytikv
from pytikv.model import Desc, Index, Table

pytestmark = pytest.mark.python_version

SECRET = "hunter2"


@dataclasses.dataclass
class User:
    id: int
    email: str
    age: int


@dataclasses.dataclass
class Login:
    password: str

    def token(self):
        return self.password

    async def __call__(self, rpc, proceed):
        return await proceed(rpc)


@pytest.mark.parametrize("provider", [functools.partial(str, SECRET), Login(SECRET).token])
def test_no_repr_shows_a_secret_of_a_function(new_place, provider):
    with new_place("served").connect(token_provider=provider, interceptors=[Login(SECRET)]) as db, db.begin() as txn:
        shown = repr([db, db.config, db.with_options(timeout=1), txn, db.snapshot()])
    assert SECRET not in shown
    assert "interceptors=(<Login>,)" in shown


def test_a_configuration_shows_what_differs_from_the_defaults():
    assert repr(pytikv.ClientConfig()) == "ClientConfig()"
    assert repr(pytikv.ClientConfig(timeout=2, keyspace="shop")) == "ClientConfig(keyspace='shop', timeout=2.0)"


def test_a_client_shows_its_keyspace_once(new_place):
    with pytikv.RawClient.connect("embedded://:memory:?keyspace=shop&timeout=5") as kv:
        assert repr(kv) == "<RawClient embedded://:memory: keyspace='shop' open>"
    assert repr(kv) == "<RawClient embedded://:memory: closed>"
    url = new_place("served v2").other_keyspace("shop")
    with pytikv.TransactionClient.connect(url) as db:
        assert repr(db) == f"<TransactionClient {url} open>"


def test_a_table_shows_its_key_and_indexes(db):
    by_age = Index(Desc("age"), covering=["email"], name="oldest")
    assert repr(by_age) == "Index(Desc('age'), covering=('email',), name='oldest')"
    users = Table("shown", User, key="id", unique=["email"], index=[by_age], shards=4, prefix=b"a/")
    layout = "key=('id',), unique=['email'], index=['oldest'], shards=4, prefix=b'a/'"
    assert repr(users) == f"Table('shown', User, {layout})"
    users.put(db, User(1, "ada@example.org", 36))
    reflected = Table.reflect(db, "shown", prefix=b"a/")
    assert repr(reflected) == f"ReflectedTable('shown', fields=['id', 'email', 'age'], {layout})"


def test_a_condition_is_shown_as_the_code_that_makes_it():
    c = Table("shown_conditions", User, key="id").c
    for condition in (c.age >= 18, (c.age != 3) & c.email.startswith("a"), ~c.id.in_([1, 2]) | c.email.contains("@")):
        assert repr(eval(repr(condition), {"c": c})) == repr(condition)
