"""Ways in which a run could succeed although data is missing or changed."""

from pathlib import Path

import pytest

import pytikv
from pytikv.backup import BackupError, backup, copy, restore, verify
from pytikv.client.handover import connect_for_admin
from tests.backup.conftest import in_family
from tests.support.older_tikv import KEYSPACES

V1 = "?api_version=1"


@pytest.mark.long(on_tikv=True)
@pytest.mark.parametrize(
    ("operation", "change"),
    [
        ("restore", "wipe txn"),
        ("copy", "add txn"),
        ("copy", "wipe raw"),
        ("restore", "wipe expiring raw"),
        ("restore", "delete one raw"),
    ],
)
def test_a_run_does_not_continue_after_its_data_was_changed(data, folder, small_parts, operation, change):
    source, target = data.filled(txn=10), data.new()
    if "expiring" in change:
        with pytikv.RawClient.connect(source) as kv:
            kv.batch_put(data.raw(source), ttl=1000)
    backup(source, folder)
    run, origin = (restore, folder) if operation == "restore" else (copy, source)
    with pytest.raises(KeyboardInterrupt):
        run(origin, target, jobs=1, on_progress=data.stop_after(40))
    with connect_for_admin(pytikv.TransactionClient, target) as db, connect_for_admin(pytikv.RawClient, target) as kv:
        if change == "add txn":
            data.put(target, {b"key_0001+": b""})
        elif change == "delete one raw":
            kv.delete(b"key_0001")
        else:
            (db if "txn" in change else kv).delete_range(b"key_", b"key`")
    with pytest.raises(BackupError, match=r"has changed since .* --start-over"):
        run(origin, target)
    run(origin, target, start_over=True)
    assert data.both(target) == data.both(source)


def test_a_restore_continues_although_some_of_its_keys_have_expired(data, folder, small_parts):
    source, target = data.filled(txn=0), data.new()
    with pytikv.RawClient.connect(source) as kv:
        kv.put(b"a", b"", ttl=1000)
    backup(source, folder)
    with pytest.raises(KeyboardInterrupt):
        restore(folder, target, on_progress=data.stop_after(30))
    with connect_for_admin(pytikv.RawClient, target) as kv:
        kv.delete(b"a")
    assert restore(folder, target).continued


@pytest.mark.parametrize(("held", "named"), [("txn", "raw"), ("raw", "txn")])
def test_the_wrong_kind_is_refused_with_api_v1(data, folder, held, named):
    store = data.filled(data.new(V1), **{named: 0})
    for run in (
        lambda: backup(store, folder, kind=named),
        lambda: copy(store, data.new(), kind=named),
        lambda: copy(data.filled(), store, kind=named),
    ):
        with pytest.raises(BackupError, match=f"the kind {held}"):
            run()
    assert backup(store, folder, kind=held).pairs >= 60


@pytest.mark.own_server("raw data in another column family can crash TiKV")
def test_other_column_families_are_not_left_out_in_silence(data, tmp_path):
    store = data.filled(data.new(V1), txn=0)
    with pytikv.RawClient.connect(store, cf="lock") as kv:
        kv.put(b"other", b"family")
    with pytest.raises(BackupError, match="column family 'lock'"):
        backup(store, tmp_path / "all", kind="raw")
    assert [backup(in_family(store, cf), tmp_path / cf, kind="raw").pairs for cf in ("default", "lock")] == [60, 1]


@pytest.mark.parametrize("place", [Path("s3://bucket/nightly"), "s3:/bucket/nightly", "gs:/bucket"])
def test_a_url_that_has_lost_a_slash_does_not_become_a_local_folder(data, tmp_path, monkeypatch, place):
    monkeypatch.chdir(tmp_path)
    with pytest.raises(pytikv.InvalidArgument, match="two slashes"):
        backup(data.new(), place)
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize("query", ["", "?api_version=1&ttl=on"])
@pytest.mark.parametrize(("before", "after", "ttl"), [(None, b"new", 500), (b"new", b"new", 0), (b"new", b"new", 500)])
def test_a_value_is_saved_with_its_own_expiry(data, monkeypatch, query, before, after, ttl):
    """The key is changed just before its TTL is read, and again just after."""
    source, target = data.new(query), data.new()
    ask = pytikv.RawClient.batch_get_ttl

    def disturbed(*args):
        monkeypatch.setattr(pytikv.RawClient, "batch_get_ttl", ask)
        kv.delete(b"lock") if before is None else kv.put(b"lock", before, ttl=ttl or None)
        found = ask(*args)
        kv.put(b"lock", after, ttl=ttl or None)
        return found

    with pytikv.RawClient.connect(source) as kv:
        kv.put(b"lock", b"old", ttl=1000)
        monkeypatch.setattr(pytikv.RawClient, "batch_get_ttl", disturbed)
        copy(kv, target)
    with connect_for_admin(pytikv.RawClient, target) as kv:
        assert (kv.get(b"lock"), kv.get_ttl(b"lock") or 0) == (after, pytest.approx(ttl, abs=60))


@pytest.mark.parametrize(("others", "unlucky"), [(0, 1), (0, 3), (100, 1)])
def test_a_lock_that_is_free_while_its_ttl_is_read_keeps_its_expiry(data, monkeypatch, others, unlucky):
    source, target = data.filled(txn=0, raw=others), data.new()
    ask, rounds = pytikv.RawClient.batch_get_ttl, iter(range(unlucky))

    def disturbed(*args):
        if next(rounds, None) is None:
            return ask(*args)
        kv.delete(b"a_lock")
        found = ask(*args)
        kv.put(b"a_lock", b"1", ttl=500)
        return found

    with pytikv.RawClient.connect(source) as kv:
        kv.put(b"a_lock", b"1", ttl=500)
        monkeypatch.setattr(pytikv.RawClient, "batch_get_ttl", disturbed)
        copy(kv, target)
    with connect_for_admin(pytikv.RawClient, target) as kv:
        assert kv.get_ttl(b"a_lock") == pytest.approx(500, abs=60)


@pytest.mark.long(on_tikv=True)
def test_the_short_time_limits_of_a_service_do_not_apply_to_its_backup(data, keyspaces, folder):
    url = data.filled(keyspaces())
    with pytikv.TransactionClient.connect(url, sla={"core": 30}, service_class="core") as db:
        db.sla["core"] = 1e-6
        assert backup(db, folder).pairs == 262


@pytest.mark.needs(KEYSPACES)
def test_the_default_keyspace_is_the_same_with_and_without_its_name(keyspaces, folder):
    url = keyspaces().rpartition("/")[0]
    backup(url, folder)
    verify(folder, f"{url}/DEFAULT", same_ts=True)


@pytest.mark.parametrize("raw_key", [b"a", b"m", b"z" * 17])
@pytest.mark.parametrize("value", [None, b"short", b"long" * 100], ids=["deleted", "short", "long"])
def test_the_kind_auto_leaves_out_no_raw_data(data, tmp_path, raw_key, value):
    store, pairs = data.new(V1), {b"b": value, b"y": value}
    data.put(store, pairs)
    saved = backup(store, tmp_path / "before", kind="auto").pairs
    assert saved == (2 if value else 0)
    with pytikv.RawClient.connect(store) as kv:
        kv.put(raw_key, b"raw")
    with pytest.raises(BackupError, match=f"raw keys such as {raw_key!r}.*cf=default"):
        backup(store, tmp_path / "mixed", kind="auto")
    assert not (tmp_path / "mixed").exists()
    assert backup(store, tmp_path / "named", kind="txn").pairs == saved
    assert backup(store, tmp_path / "beside", kind="auto", prefix=b"b").pairs == saved / 2
    assert backup(in_family(store, "default"), tmp_path / "raw", kind="auto").pairs >= 1
