"""The quick prewrite and commit of `actions.plain` do what the general code does, on any state of the keys."""

import contextlib
from unittest import mock

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from pytikv.codec import memcomparable
from pytikv.errors import StorageError
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.server.engine.interface import CF_DEFAULT, CF_LOCK, CF_WRITE
from pytikv.server.engine.memory import MemoryEngine
from pytikv.server.mvcc.errors import MvccError
from pytikv.server.mvcc.reader import MvccReader
from pytikv.server.mvcc.txn import MvccTxn
from pytikv.server.storage.actions import commands, commit, plain
from pytikv.server.storage.actions.model import CommitKind, Mutation, TransactionProperties
from pytikv.server.storage.actions.rollback import cleanup
from pytikv.server.storage.api_version import ApiVersion
from pytikv.server.storage.txn_storage import TxnStorage

Op = kvrpcpb.Op
KEYS = [b"", b"a", b"a\0", b"b", b"12345678", b"123456789"]
# Few timestamps, so that starts, commits and rollbacks often meet.
TIMES = st.integers(1, 8)
VALUES = st.sampled_from([b"", b"v", b"v\x01v", bytes(255), bytes(256)])
OPS = st.sampled_from([Op.Put] * 6 + [Op.Del, Op.Insert] * 2 + [Op.Lock, Op.CheckNotExists])
ASSERTIONS = st.sampled_from([0] * 14 + [kvrpcpb.Exist, kvrpcpb.NotExist])
# Before a "marked" commit, a transaction that began at the commit_ts is rolled back, which marks async commit locks.
COMMITS = ["commit", "commit of repeated keys", "commit of marked keys", "commit with a marked last key"]
ENDS = st.sampled_from([*COMMITS, *["commit"] * 3, "rollback", "protected rollback", "repeat", "none"])


@st.composite
def transactions(draw):
    keys = draw(st.lists(st.sampled_from(KEYS), min_size=1, max_size=4, unique=True))
    mutations = []
    for key in keys:
        op = draw(OPS)
        value = draw(VALUES) if op in (Op.Put, Op.Insert) else None
        mutations.append(Mutation(op, memcomparable.encode(key), value, draw(ASSERTIONS)))
    start_ts, primary = draw(TIMES), draw(st.sampled_from([*keys, b"elsewhere"]))
    props = TransactionProperties(
        start_ts,
        primary,
        for_update_ts=draw(st.sampled_from([0] * 5 + [start_ts + 1])),
        commit_kind=draw(st.sampled_from(CommitKind)),
        max_commit_ts=draw(st.sampled_from([0, 0, start_ts + 2])),
        lock_ttl_ms=draw(st.sampled_from([0, 3000])),
        txn_size=draw(st.sampled_from([0, 4])),
        min_commit_ts=draw(st.sampled_from([0, start_ts + 1, start_ts + 3])),
        skip_constraint_check=draw(st.sampled_from([False] * 7 + [True])),
        assertion_level=kvrpcpb.AssertionLevel.Strict,
        txn_source=draw(st.sampled_from([0, 7])),
    )
    secondaries = tuple(key for key in keys if key != primary) if props.commit_kind is CommitKind.ASYNC else None
    return props, mutations, secondaries, draw(ENDS), start_ts + draw(st.integers(1, 4)), draw(TIMES)


class Store:
    """Runs commands, and notes all that a command returns or changes."""

    def __init__(self, *, is_quick):
        self.engine, self.log, self.is_quick = MemoryEngine(), [], is_quick

    def run(self, start_ts, command):
        txn = MvccTxn(start_ts)
        try:
            result = command(txn, MvccReader(self.engine))
        except (MvccError, StorageError) as error:
            self.log.append((type(error), str(error)))
            return
        self.engine.write(txn.batch)
        data = [list(self.engine.scan(cf, b"", b"")) for cf in (CF_DEFAULT, CF_LOCK, CF_WRITE)]
        self.log.append((repr(result), sorted(txn.new_locks), txn.released, data))

    def prewrite(self, txn, reader, props, mutations, secondaries, max_ts):
        def publish(keys, lock):
            return max(lock.min_commit_ts, max_ts + 1)

        is_one_pc = props.commit_kind is CommitKind.ONE_PC and not props.is_pessimistic
        # These are the conditions of `simple_one_pc`.
        if (
            self.is_quick
            and is_one_pc
            and not props.skip_constraint_check
            and (simple := plain.SimpleMutations.of(mutations)) is not None
            and plain.are_free(reader, props.start_ts, simple)
        ):
            commit_ts = max(props.min_commit_ts, props.start_ts + 1, max_ts + 1)
            if not 0 < props.max_commit_ts < commit_ts:
                txn.batch = plain.commit_records(
                    reader, simple.without(kvrpcpb.Op.CheckNotExists), props.start_ts, commit_ts, props.txn_source
                )
                return commands.PrewriteResult(one_pc_commit_ts=commit_ts)
        return commands.prewrite_all(txn, reader, props, mutations, secondaries, publish)

    def play(self, props, mutations, secondaries, end, commit_ts, max_ts):
        keys = [mutation.key for mutation in mutations]
        for _ in range(2 if end == "repeat" else 1):
            self.run(props.start_ts, lambda *state: self.prewrite(*state, props, mutations, secondaries, max_ts))
        if "marked" in end:
            self.roll_back(commit_ts, keys[-1:] if "last" in end else keys, protects=True)
        if end in COMMITS:
            named = keys * 2 if "repeated" in end else keys
            self.run(props.start_ts, lambda *state: commit.commit_all(*state, named, commit_ts))
        elif end.endswith("rollback"):
            self.roll_back(props.start_ts, keys, protects=end != "rollback")

    def roll_back(self, start_ts, keys, *, protects):
        self.run(start_ts, lambda *state: [cleanup(*state, key, 0, protect_rollback=protects) for key in keys])


@contextlib.contextmanager
def only_general_code():
    with (
        mock.patch.object(commands, "prewrite_plainly", return_value=None),
        mock.patch.object(commit, "pattern_of", return_value=None),
    ):
        yield


def compare(history):
    quick, general = Store(is_quick=True), Store(is_quick=False)
    for transaction in history:
        quick.play(*transaction)
        with only_general_code():
            general.play(*transaction)
        assert quick.log == general.log


@pytest.mark.parametrize("examples", [20, pytest.param(300, marks=pytest.mark.long)])
def test_results_and_records_are_those_of_the_general_code(examples):
    settings(max_examples=examples)(given(st.lists(transactions(), min_size=1, max_size=6))(compare))()


def put(start_ts, end="commit", keys=(b"a",), op=Op.Put, assertion=0, value=b"v", **options):
    mutations = [Mutation(op, memcomparable.encode(key), value, assertion) for key in keys]
    props = TransactionProperties(start_ts, b"a", **options)
    return props, mutations, keys[1:] if props.commit_kind is CommitKind.ASYNC else None, end, start_ts + 1, 1


RARE_CASES = {
    "a rollback that is only a mark in another record": [put(1), put(2, "rollback"), put(2)],
    "an insert over an older value": [put(1), put(5, op=Op.Insert)],
    "an insert over a deletion": [put(1), put(3, op=Op.Del, value=None), put(5, op=Op.Insert)],
    "an insert over a rollback above a value": [put(1), put(3, "rollback"), put(5, op=Op.Insert)],
    **{
        f"locks of a key with a value and one without, {kind.value}": [
            put(1),
            *(put(ts, keys=(b"a", b"b"), op=Op.Lock, value=None, commit_kind=kind) for ts in (3, 5)),
        ]
        for kind in CommitKind
    },
    "only checks": [put(1, op=Op.CheckNotExists, value=None, commit_kind=CommitKind.ONE_PC)],
    "a conflict on a key below the first one": [put(5), put(1, keys=(b"b", b"a"))],
    "a false assertion": [put(1, assertion=kvrpcpb.Exist, assertion_level=kvrpcpb.AssertionLevel.Strict)],
    "a last lock with a higher min_commit_ts": [
        put(1, "none", keys=(b"c",), min_commit_ts=5),
        put(1, keys=(b"a", b"b", b"c"), min_commit_ts=2),
    ],
    "a pessimistic prewrite": [put(1, keys=(b"a", b"b"), for_update_ts=2)],
    **{end: [put(1, end, keys=(b"a", b"b", b"c"), commit_kind=CommitKind.ASYNC)] for end in COMMITS},
}


@pytest.mark.parametrize("case", RARE_CASES)
def test_so_are_those_of_cases_that_are_seldom_generated(case):
    compare(RARE_CASES[case])


@pytest.mark.parametrize("one_pc", [True, False])
def test_a_key_that_is_only_locked_blocks_no_reader_while_the_prewrite_is_written(one_pc, monkeypatch):
    storage = TxnStorage(MemoryEngine(), ApiVersion.V1, now_s=lambda: 0.0, current_ts=lambda: 10**6, is_new=True)
    write, blocked = storage.runner.write, {}

    def read_and_write(*arguments):
        for key in (b"changed", b"locked"):
            blocked[key] = storage.execute("KvGet", kvrpcpb.GetRequest(key=key, version=50)).response.HasField("error")
        return write(*arguments)

    monkeypatch.setattr(storage.runner, "write", read_and_write)
    request = kvrpcpb.PrewriteRequest(primary_lock=b"changed", start_version=10, lock_ttl=3000, secondaries=[b"locked"])
    request.try_one_pc, request.use_async_commit = one_pc, True
    request.mutations.add(op=kvrpcpb.Op.Put, key=b"changed", value=b"v")
    request.mutations.add(op=kvrpcpb.Op.Lock, key=b"locked")
    storage.execute("KvPrewrite", request)
    assert blocked == {b"changed": True, b"locked": False}
