"""Raw keys over the store's limit, which atomic writes can store, are backed up, restored, copied and deleted."""

import pytest

from pytikv.backup import backup, copy, restore, verify
from pytikv.codec.api import MAX_KEY_SIZE
from tests.backup.running import command

SIZES = (10, MAX_KEY_SIZE - 4, MAX_KEY_SIZE - 3, MAX_KEY_SIZE + 1, 9_000, 70_000)
KINDS = ["embedded v2", "served v1", "served v1ttl", "served v2"]

pytestmark = pytest.mark.usefixtures("small_parts")


def fill(place, letter):
    pairs = {letter * size: b"%d" % size for size in SIZES}
    with place.connect_raw(max_key_size=max(SIZES) + 4) as kv:
        kv.batch_put(pairs)
    return pairs


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("how", ["restore", "copy"])
def test_long_keys_replace_others(new_place, data, folder, how, kind):
    source, target = new_place(kind), new_place(kind)
    pairs = fill(source, b"k")
    fill(target, b"o")
    # The options of the caller's client must not matter.
    with target.connect_raw(atomic=False) as kv:
        if how == "copy":
            copy(source.url, kv, kind="raw", replace=True)
        else:
            backup(source.url, folder, kind="raw")
            restore(folder, kv, replace=True)
            verify(folder, kv)
        assert dict(kv.scan()) == pairs
        assert all(len(part.start_key) < MAX_KEY_SIZE for part in kv.region_ranges())
        kv.delete_range(None, None)
        assert not list(kv.scan())


@pytest.mark.parametrize("flags", [[], ["--yes", "--prefix"]])
def test_the_command_deletes_a_long_key(new_place, data, flags):
    place = new_place()
    pairs = fill(place, b"k")
    command("delete", "--url", place.url, *flags, "k" * max(SIZES))
    del pairs[b"k" * max(SIZES)]
    assert data.raw(place.url) == pairs
