"""`run` refuses a keyword that may be meant for its function. Without `strict`, it warns at the program's line."""

import asyncio
import functools

import pytest

import pytikv
from pytikv.model.patterns import GroupCommit


@pytest.fixture
def db():
    with pytikv.connect("embedded://:memory:") as client:
        yield client


def open_ticket(txn, number, priority="normal"):
    return priority


@functools.wraps(open_ticket)
def decorated(*args, **keywords):
    return open_ticket(*args, **keywords)


class Desk:
    def __call__(self, txn, number, *, priority="normal"):
        return priority


@pytest.mark.parametrize("function", [open_ticket, decorated, Desk(), Desk().__call__, functools.partial(open_ticket)])
def test_run_refuses_an_option_that_its_function_names_too(db, function):
    with pytest.raises(pytikv.InvalidArgument, match=r"run takes priority= .* functools\.partial"):
        db.run(function, 1, priority="high")
    with pytest.warns(UserWarning, match="run takes priority= as its own option") as caught:
        assert db.with_options(strict=False).run(function, 1, priority="high") == "normal"
    assert [one.filename for one in caught] == [__file__]


def test_run_only_warns_if_its_function_takes_any_keyword(db):
    with pytest.warns(UserWarning, match=r"run takes priority= .* does not get this value"):
        assert db.run(lambda txn, **fields: fields, priority="high") == {}


def test_run_is_quiet_if_the_default_is_the_given_value(db):
    assert db.run(open_ticket, 1, priority="NORMAL".lower()) == "normal"
    assert db.run(lambda txn, attempts=3: attempts, attempts=3) == 3
    key = (1, "a")
    assert GroupCommit(db).run(lambda txn, key=key: key, key=key) == key


def test_run_refuses_its_keyword_attempts_too(db):
    with pytest.raises(pytikv.InvalidArgument, match="run takes attempts="):
        db.run(lambda txn, attempts=0: attempts, attempts=3)


def test_run_is_quiet_if_the_function_gets_a_value_or_names_no_option(db):
    assert db.run(open_ticket, 1, "urgent", priority="high") == "urgent"
    assert db.run(functools.partial(open_ticket, priority="urgent"), 1, priority="high") == "urgent"
    assert db.run(open_ticket, 1, attempts=3) == "normal"
    assert db.run(lambda *args, **priority: priority, priority="high") == {}
    assert db.run(functools.partial(lambda txn, **fields: fields, a=1), priority="high") == {"a": 1}
    assert db.run(type, priority="high") is pytikv.Transaction


def test_run_does_not_need_the_annotations_of_its_function(db):
    def annotated(txn: OnlyForTypeCheckers, priority="normal"):  # noqa: F821  # the name must be missing
        return priority

    assert db.run(annotated, "urgent", priority="high") == "urgent"


def test_an_asyncio_client_refuses_too():
    async def register(txn, priority="normal"):
        return priority

    async def main():
        async with pytikv.connect_async("embedded://:memory:") as db:
            with pytest.raises(pytikv.InvalidArgument, match="own option"):
                await db.run(register, priority="high")
            assert await db.with_options(strict=False).run(register, priority="high") == "normal"

    with pytest.warns(UserWarning, match="own option") as caught:
        asyncio.run(main())
    assert [one.filename for one in caught] == [__file__]
