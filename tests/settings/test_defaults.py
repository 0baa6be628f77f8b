"""Every way to get a client gives the same safe defaults, and no option implies another."""

import asyncio
import contextlib
import dataclasses
import itertools
import pickle

import pytest

import pytikv
from pytikv import ClientConfig, ConfigError
from pytikv.settings.client_config import gather_config
from tests.support.every_call import done, inside, run_now

MEMORY = "embedded://:memory:"
SAFE = {"isolation": "serializable", "atomic": True, "retry_lost_writes": False, "strict": True}
UNSAFE = {"isolation": "SI", "atomic": False, "retry_lost_writes": True, "strict": False}
BLOCKING = [pytikv.connect, pytikv.TransactionClient.connect, pytikv.RawClient.connect]
ASYNCIO = [pytikv.connect_async, pytikv.AsyncTransactionClient.connect, pytikv.AsyncRawClient.connect]
NAMES = ["connect", "txn", "raw", "connect_async", "async txn", "async raw"]

each_connect = pytest.mark.parametrize("connect", BLOCKING + ASYNCIO, ids=NAMES)


def safety(config):
    return {name: getattr(config, name) for name in SAFE}


def with_client(connect, use, target=MEMORY, **options):
    """Return `await use(client)`, for a client of either kind."""

    async def main():
        async with inside(await done(connect(target, **options))) as client:
            return await done(use(client))

    return run_now(main()) if connect in BLOCKING else asyncio.run(main())


def safety_of(connect, target=MEMORY, **options):
    return with_client(connect, lambda client: safety(client.config), target, **options)


def test_the_classes_of_options_have_the_safe_defaults():
    assert safety(ClientConfig()) == safety(gather_config({}, {}, {}).config) == SAFE
    assert pytikv.TxnOptions().isolation == SAFE["isolation"]


@each_connect
@pytest.mark.parametrize("kind", ["embedded", "served v2"])
def test_a_client_and_its_views_have_the_safe_defaults(connect, kind, new_place):
    def of_views(client):
        views = [client, client.with_options(timeout=3), client.with_options(isolation=None, strict=None)]
        return [safety(view.config) for view in views]

    place = new_place(kind)
    assert with_client(connect, of_views, place.url, **place.options) == [SAFE] * 3


@each_connect
def test_other_options_from_any_source_leave_the_defaults(connect, tmp_path, monkeypatch):
    (tmp_path / "pytikv.toml").write_text("timeout = 7\n")
    monkeypatch.setenv("PYTIKV_PRIORITY", "low")
    assert safety_of(connect, f"{MEMORY}?rpc_timeout=2", config=tmp_path / "pytikv.toml", batch_keys=3) == SAFE


@each_connect
@pytest.mark.parametrize("name", SAFE)
def test_each_source_changes_the_option_that_it_names_and_no_other(connect, name, tmp_path, monkeypatch):
    value = UNSAFE[name]
    wanted = SAFE | {name: value}
    text = value if isinstance(value, str) else str(value).lower()
    (tmp_path / "pytikv.toml").write_text(f'{name} = "{text}"\n' if isinstance(value, str) else f"{name} = {text}\n")

    assert safety_of(connect, **{name: value}) == wanted
    assert safety_of(connect, f"{MEMORY}?{name}={text}") == wanted
    assert safety_of(connect, config=tmp_path / "pytikv.toml") == wanted
    monkeypatch.setenv(f"PYTIKV_{name.upper()}", text)
    assert safety_of(connect) == wanted
    assert safety_of(connect, **{name: SAFE[name]}) == SAFE


@each_connect
@pytest.mark.parametrize("first", BLOCKING, ids=NAMES[:3])
def test_a_client_as_the_target_passes_on_its_options(connect, first):
    with first(f"{MEMORY}defaults") as target:
        assert safety_of(connect, target) == SAFE
        assert safety_of(connect, target, strict=False) == SAFE | {"strict": False}
        assert safety_of(connect, target.with_options(isolation="SI")) == SAFE | {"isolation": "SI"}


def test_any_combination_stays_as_given_in_views_and_copies():
    combinations = [
        dict(zip(SAFE, values, strict=True))
        for values in itertools.product(*zip(SAFE.values(), UNSAFE.values(), strict=True))
    ]
    with pytikv.RawClient.connect(MEMORY) as kv:
        for options, name in itertools.product(combinations, SAFE):
            view = kv.with_options(**options)
            assert safety(view.config) == safety(pickle.loads(pickle.dumps(view.config))) == options
            for value in (SAFE[name], UNSAFE[name]):
                changed = view.with_options(**{name: value}).config
                assert changed == dataclasses.replace(view.config, **{name: value})


@pytest.mark.parametrize("connect", [*BLOCKING[:2], *ASYNCIO[:2]])
@pytest.mark.parametrize("pessimistic", [False, True])
@pytest.mark.parametrize(
    ("of_client", "of_call", "is_refused"),
    [
        ({}, {}, True),
        ({}, {"priority": "low"}, True),
        ({"strict": False}, {}, True),
        ({"isolation": "SI"}, {"isolation": "serializable"}, True),
        ({"isolation": "SI"}, {}, False),
        ({"isolation": "SI"}, {"priority": "low"}, False),
        ({}, {"isolation": "SI"}, False),
    ],
)
def test_write_skew_commits_only_if_snapshot_isolation_is_named(connect, pessimistic, of_client, of_call, is_refused):
    async def skew(db):
        first, second = [await done(db.begin(pessimistic, **of_call)) for _ in range(2)]
        assert await done(first.get(b"bob")) is await done(second.get(b"ann")) is None
        await done(first.put(b"ann", b"last seat"))
        await done(first.commit())
        await done(second.put(b"bob", b"last seat"))
        with pytest.raises(pytikv.ReadConflict) if is_refused else contextlib.nullcontext():
            await done(second.commit())

    with_client(connect, skew, **of_client)


def test_a_wrong_value_is_refused():
    with pytest.raises(ConfigError, match="'strict' must be true or false"):
        ClientConfig().replace(strict="very")
