"""The embedded store and a server on the network give the same responses, in every mode."""

import threading
from collections.abc import Iterator

import pytest

import pytikv
from pytikv import BatchError, InvalidArgument, Outcome, UnsupportedByServer
from tests.support.cases import in_turn, only
from tests.support.places import EMBEDDED


def backends(*names: str) -> list[object]:
    return [
        pytest.param(tuple(name.split("-")), id=name, marks=[] if "served" in name else [EMBEDDED]) for name in names
    ]


# The engines store bytes, and know nothing of the modes.
BACKENDS = backends("memory-1", "disk-1ttl", "served-1", "served-1ttl", "memory-2", "served-2")


@pytest.fixture(params=BACKENDS)
def kv(request, tmp_path, new_place) -> Iterator[pytikv.RawClient]:
    backend, mode = request.param
    if backend == "disk":
        options = {"api_version": int(mode[0]), "ttl": True if mode == "1ttl" else None}
        client = pytikv.RawClient.connect(f"embedded://{tmp_path}/db?sync=off", **options)
    else:
        client = new_place(f"{'served' if backend == 'served' else 'embedded'} v{mode}").connect_raw()
    with client:
        yield client


def test_single_keys(kv) -> None:
    assert kv.get(b"k") is None
    kv.put(b"k", b"v")
    kv.put(b"", b"of the empty key")
    kv.put(b"e", b"")
    assert (kv.get(b"k"), kv.get(b""), kv.get(b"e")) == (b"v", b"of the empty key", b"")
    assert (kv.exists(b"e"), kv.exists(b"x")) == (True, False)
    kv.delete(b"k")
    kv.delete(b"k")
    assert kv.get(b"k") is None


def test_batches_and_scans(kv) -> None:
    keys = [b"%04d" % n for n in range(1500)]
    kv.batch_put((key, b"v" + key) for key in keys)
    assert list(kv.batch_get([keys[7], b"x", keys[3], keys[7]])) == [keys[7], keys[3]]
    assert kv.batch_get(keys) == {key: b"v" + key for key in keys}
    for size in (1, 100, 10_240):
        assert [k for k, _ in kv.scan(b"0100", b"0150", batch_size=size)] == keys[100:150]
        assert [k for k, _ in kv.scan(b"0100", b"0150", batch_size=size, reverse=True)] == keys[100:150][::-1]
    assert [k for k, _ in kv.scan(reverse=True, limit=3)] == keys[:-4:-1]
    assert list(kv.scan(b"0007", keys_only=True, limit=1)) == [(b"0007", b"")]
    assert [k for k, _ in kv.scan_prefix(b"014")] == keys[140:150]
    assert list(kv.scan(b"2", b"1")) == []
    assert [len(part) for part in kv.batch_scan([(None, None), (b"0001", b"0003"), (b"z", None)], each_limit=5)] == [
        5,
        2,
        0,
    ]
    kv.batch_delete(keys[:1000])
    kv.delete_range(b"1000", b"1400")
    kv.delete_prefix(b"149")
    assert [k for k, _ in kv.scan()] == keys[1400:1490]
    assert kv.checksum().total_kvs == 90
    kv.delete_range(None, None)
    assert list(kv.scan()) == []


def test_swaps(kv) -> None:
    assert kv.compare_and_swap(b"k", None, b"1") == (True, None)
    assert kv.compare_and_swap(b"k", b"0", b"2") == (False, b"1")
    assert kv.compare_and_swap(b"k", b"1", b"2", ttl=pytikv.KEEP) == (True, b"1")
    assert kv.add(b"k", b"3") is False


@only("kv", *backends("memory-1", "disk-1ttl", "served-2"))
@pytest.mark.own_server("TiKV 9.0 will delete the key")
def test_a_swap_cannot_delete(kv) -> None:
    kv.add(b"k", b"2")
    with pytest.raises(pytikv.UnsupportedByServer, match="deletion by compare_and_swap"):
        kv.compare_and_swap(b"k", b"2", None)
    assert kv.get(b"k") == b"2"


@only("kv", *backends("memory-1", "disk-1ttl", "served-2"))
def test_reports(kv) -> None:
    kv = kv.with_options(atomic=False, max_key_size=1 << 20)  # leaves the limit to the store
    with pytest.raises(BatchError) as caught:
        kv.batch_put({b"a": b"1", b"k" * 9000: b"2", b"b": b"3"})
    assert set(caught.value.failed) == {b"k" * 9000}
    assert kv.batch_get([b"a", b"b"]) == {b"a": b"1", b"b": b"3"}
    with pytest.raises(InvalidArgument):
        kv.put(b"k" * 9000, b"")
    with pytest.raises(UnsupportedByServer):
        kv.coprocessor("x", "1", [(b"a", b"b")], b"")


@only("kv", *backends("memory-1", "served-2"))
def test_a_batch_larger_than_one_entry(kv) -> None:
    kv.batch_put({b"%02d" % n: b"x" * 1_000_000 for n in range(9)})
    assert len(list(kv.scan(keys_only=True))) == 9


@only("kv", *backends("memory-2", "served-1"))
def test_a_value_over_the_limit(kv) -> None:
    """The error has the same code everywhere, and the smaller values of a batch are written."""
    large = b"x" * (9 << 20)
    with pytest.raises(InvalidArgument) as refused:
        kv.put(b"k", large)
    assert (refused.value.code, refused.value.outcome) == ("InvalidArgument", Outcome.NOT_APPLIED)
    with pytest.raises(BatchError) as caught:
        kv.batch_put({b"a": b"1", b"k": large, b"z": b"2"})
    assert {key: error.code for key, error in caught.value.failed.items()} == {b"k": "InvalidArgument"}
    assert {error.outcome for error in caught.value.failed.values()} == {Outcome.NOT_APPLIED}
    assert caught.value.outcome is Outcome.UNDETERMINED, "the other keys are written"
    assert dict(kv.scan()) == {b"a": b"1", b"z": b"2"}


def test_ttl(kv, request) -> None:
    if request.node.callspec.params["kv"][1] == "1":
        with pytest.raises(UnsupportedByServer):
            kv.put(b"k", b"v", ttl=1)
        with pytest.raises(UnsupportedByServer):
            kv.get_ttl(b"k")
        kv.put(b"k", b"v", ttl=pytikv.NO_EXPIRY)
        return
    kv.put(b"k", b"v", ttl=100)
    kv.batch_put([(b"a", b"1", 50), (b"b", b"2")])
    assert kv.get_ttl(b"k") in (98, 99, 100)
    assert kv.get_ttl(b"a") in (48, 49, 50)
    assert kv.get_ttl(b"b") is None
    assert kv.get_ttl(b"none") is None
    kv.compare_and_swap(b"k", b"v", b"w", ttl=pytikv.KEEP)
    assert kv.get_ttl(b"k") in (97, 98, 99, 100)
    kv.compare_and_swap(b"k", b"w", b"x", ttl=pytikv.NO_EXPIRY)
    assert kv.get_ttl(b"k") is None
    kv.batch_put({b"c": b"1", b"d": b"2"}, ttl=70)
    assert kv.get_ttl(b"d") in (68, 69, 70)


def test_column_families(kv) -> None:
    if kv.config.api_version == 2:
        with pytest.raises(pytikv.ConfigError, match="column families"):
            kv.with_options(cf="write")
        return
    with pytest.raises(InvalidArgument):
        kv.with_options(cf="nope").get(b"k")
    kv.with_options(cf="default").put(b"k", b"d")
    assert kv.get(b"k") == b"d"


@pytest.mark.parametrize(
    ("kv", "cf"),
    in_turn(backends("memory-1", "disk-1ttl", "served-1", "served-1ttl"), ["lock", "write"]),
    indirect=["kv"],
    ids=lambda value: "-".join(value) if isinstance(value, tuple) else value,
)
def test_raw_data_in_the_families_of_transactions(kv, cf: str, request) -> None:
    """Such writes can crash TiKV, so clients refuse them in a cluster. An embedded store accepts them."""
    other = kv.with_options(cf=cf)
    writes = [
        lambda: other.put(b"k", b"v"),
        lambda: other.delete(b"k"),
        lambda: other.compare_and_swap(b"k", None, b"v"),
        lambda: other.add(b"k", b"v"),
        lambda: other.batch_put({b"k": b"v", b"l": b"v"}),
        lambda: other.batch_delete([b"k", b"l"]),
        lambda: other.delete_range(None, None),
        lambda: other.delete_prefix(b"k"),
    ]
    if request.node.callspec.params["kv"][0] != "served":
        for write in writes:
            write()
        other.put(b"k", b"w")
        assert (kv.get(b"k"), other.get(b"k")) == (None, b"w")
        return
    for write in writes:
        with pytest.raises((InvalidArgument, BatchError), match=f"'{cf}' belongs to transactions") as caught:
            write()
        assert caught.value.outcome is Outcome.NOT_APPLIED
        assert not caught.value.retryable
    with pytest.raises(pytikv.IncompleteWrite), other.batch() as batch:
        batch.put(b"k", b"v")
    assert isinstance(batch.result.errors[b"k"], InvalidArgument)
    assert (other.get(b"k"), other.batch_get([b"k"]), list(other.scan()), other.exists(b"k")) == (None, {}, [], False)


def test_atomic_mode(kv) -> None:
    atomic = kv.with_options(atomic=True)
    atomic.put(b"k", b"v")
    atomic.batch_put({b"a": b"1"})
    atomic.batch_delete([b"a"])
    atomic.delete(b"x")
    assert dict(kv.scan()) == {b"k": b"v"}
    threads = 4
    rounds = 8

    def count_up() -> None:
        for _ in range(rounds):
            while True:
                present = kv.get(b"n")
                if kv.compare_and_swap(b"n", present, b"%d" % (int(present or 0) + 1)).swapped:
                    break

    workers = [threading.Thread(target=count_up) for _ in range(threads)]
    for worker in workers:
        worker.start()
    for worker in workers:
        worker.join(60)
    assert kv.get(b"n") == b"%d" % (threads * rounds)


def has_ttl(kv) -> bool:
    try:
        kv.get_ttl(b"k")
    except UnsupportedByServer:
        return False
    return True


def test_increment(kv) -> None:
    assert [kv.increment(b"n", by) for by in (1, 41, 0, -50)] == [1, 42, 42, -8]
    assert kv.get(b"n") == b"-8"
    kv.delete(b"n")
    assert kv.increment(b"n") == 1
    if not has_ttl(kv):
        with pytest.raises(UnsupportedByServer):
            kv.increment(b"n", ttl=100)
        assert kv.get(b"n") == b"1"
        return
    assert kv.get_ttl(b"n") is None
    assert [kv.increment(b"n", ttl=ttl) for ttl in (100, None, 5000)] == [2, 3, 4]
    assert 80 < kv.get_ttl(b"n") <= 102


def test_expire(kv) -> None:
    assert kv.expire(b"k", 100) is False
    assert kv.get(b"k") is None
    kv.put(b"k", b"")
    if has_ttl(kv):
        assert kv.expire(b"k", 100) is True
        assert 80 < kv.get_ttl(b"k") <= 100
        assert kv.expire(b"k", None) is True
        assert kv.get_ttl(b"k") is None
    else:
        with pytest.raises(UnsupportedByServer):
            kv.expire(b"k", 100)
    assert kv.get(b"k") == b""


@only("kv", *backends("memory-1", "served-2"))
def test_a_swap_is_true_only_if_it_was_done(kv) -> None:
    kv.put(b"seat", b"free")
    assert [bool(kv.compare_and_swap(b"seat", b"free", name)) for name in (b"ada", b"bob")] == [True, False]


def test_add_admits_only_the_first_caller(kv) -> None:
    assert [kv.add(b"paid", b"") for _ in range(3)] == [True, False, False]


@pytest.mark.parametrize("kind", [pytikv.RawClient, pytikv.AsyncRawClient])
def test_put_if_absent_names_its_replacements(kind) -> None:
    with pytest.raises(AttributeError, match=r"call add\(key, value\).*compare_and_swap"):
        _ = kind.put_if_absent
    assert "put_if_absent" not in dir(kind)
