"""The files of a backup are what `docs/reference/backup-format.md` says, and readers refuse anything else."""

import hashlib
import json

import msgspec
import pytest
import zstandard
from msgspec.structs import replace

from pytikv.backup import BackupDamaged, BackupError, PartsLost, Unfinished, VerifyFailed
from pytikv.backup.format import logs, manifests, parts
from pytikv.backup.format.logs import Extent, Head
from pytikv.backup.format.manifests import Manifest
from pytikv.backup.format.parts import Block, PartBuilder
from pytikv.backup.markers import MARKER_PREFIX, State, in_state
from pytikv.backup.spans import Span
from tests.backup.format_samples import ALL, CATALOG, ORIGIN, PART, PLAN, RUN


def block(end, *keys, value=b"v"):
    return Block(end, list(keys), [value] * len(keys), [])


def items(*blocks, backup="id", start=b"b", end=b"y"):
    head = {"backup": backup, "span": {"kind": "txn", "start": start, "end": end}}
    return b"".join(len(item).to_bytes(4) + item for item in map(msgspec.msgpack.encode, (head, *blocks)))


def unpack(plain):
    data = zstandard.compress(plain)
    return parts.unpack(f"txn-000000-000000-{hashlib.sha256(data).hexdigest()[:16]}.zst", data, "id")


def stored(content, version=1):
    text = msgspec.json.encode(content)
    return b'{"format":%d,"sha256":"%s","content":%s}' % (version, hashlib.sha256(text).hexdigest().encode(), text)


# --- parts ------------------------------------------------------------------------------------------------------------

BAD_PARTS = {
    "foreign": (items(block(b"y"), backup="other"), "belongs to another backup"),
    "no block": (items(), "do not cover its range"),
    "short": (items(block(b"x")), "do not cover its range"),
    "cut": (items(block(b"y"))[:-1], "cut off"),
    "long": (items(block(b"z")), "outside its range"),
    "endless": (items(block(b"")), "outside its range"),
    "no width": (items(block(b"b"), block(b"y")), "outside its range"),
    "after the end": (items(block(b"y"), block(b"y")), "outside its range"),
    "low key": (items(block(b"y", b"a", b"c", b"d")), "out of order"),
    "high key": (items(block(b"y", b"c", b"d", b"y")), "out of order"),
    "key twice": (items(block(b"y", b"c", b"c", b"d")), "out of order"),
    "few values": (items(Block(b"y", [b"c"], [], [])), "differ in length"),
    "few times": (items(Block(b"y", [b"c", b"d"], [b"", b""], [5])), "differ in length"),
    "negative time": (items(Block(b"y", [b"c"], [b""], [-1])), ">= 0"),
    "many pairs": (items(Block(b"y", [b"c"] * 65_537, [], [])), "length <= 65536"),
    "reserved": (items(block(b"", b"c", MARKER_PREFIX + b"x"), end=b""), "reserved key"),
}


@pytest.mark.parametrize("name", BAD_PARTS)
def test_a_part_with_a_valid_hash_is_still_checked(name):
    plain, problem = BAD_PARTS[name]
    with pytest.raises(ValueError, match=problem):
        unpack(plain)


@pytest.mark.parametrize(
    ("data", "problem"),
    [
        (b"no frame", "cannot be decompressed"),
        (zstandard.compress(b"x") + b"more", "cannot be decompressed"),
        (zstandard.ZstdCompressor(write_content_size=False).compress(b"x"), "size of at most 64 MiB"),
    ],
    ids=["no frame", "more than a frame", "no size"],
)
def test_only_one_frame_that_states_its_size_is_unpacked(data, problem):
    with pytest.raises(ValueError, match=problem):
        parts.decompress(data)


def test_a_frame_may_have_any_size_up_to_the_limit(monkeypatch):
    monkeypatch.setattr(parts, "MAX_PART_BYTES", 10)
    for plain in (b"", bytes(10)):
        assert parts.decompress(parts.compress([plain])) == plain
    with pytest.raises(ValueError, match="does not state a size"):
        parts.decompress(parts.compress([bytes(11)]))


def test_a_part_is_full_with_the_block_that_reaches_4_mib():
    for size, is_full in (((4 << 20) - 1, False), (4 << 20, True)):
        builder = PartBuilder("id", ALL)
        # MessagePack adds 14 bytes to the value.
        builder.add(block(b"", b"k", value=bytes(size - 14)))
        assert builder.is_full == is_full


def test_the_refusal_of_a_large_pair_names_its_key_and_the_limit(monkeypatch):
    with pytest.raises(BackupError, match="b'c' has more than 32 MiB"):
        PartBuilder("id", ALL).add(Block(b"", [b"a", b"b", b"c"], [b"", b"", bytes(32 << 20)], []))
    monkeypatch.setattr(parts, "MAX_PAIR_BYTES", 2)
    PartBuilder("id", ALL).add(block(b"", b"k"))


@pytest.mark.parametrize(("kind", "rows", "listed"), [("txn", 99, 99), ("txn", 101, 100), ("raw", 3, 0)])
def test_a_part_lists_its_first_hundred_catalog_rows(kind, rows, listed):
    keys = [b"%03d" % number for number in range(rows)]
    builder = PartBuilder("id", Span(kind, b"", b""))
    builder.add(block(b"", *keys, value=CATALOG))
    part, data = builder.finish(f"{kind}-000000-000000")
    assert (part.catalogs, part.may_have_unlisted) == (tuple(keys[:listed]), listed == 100)
    assert (part.pairs, part.payload, part.expiring) == (rows, rows * 18, 0)
    assert parts.unpack(part.file, data, "id")[0] == part
    assert replace(part, file="").may_have_unlisted


# --- manifests --------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("plan", "part", "is_valid"),
    [
        ({}, {}, True),
        ({"ts": 2**63 - 1, "spans": [ALL] * 2}, {"size": 64 << 20}, True),
        ({"ts": 0}, {}, False),
        ({"ts": 2**63}, {}, False),
        ({"spans": []}, {}, False),
        ({"spans": [ALL] * 3}, {}, False),
        ({}, {"size": -1}, False),
        ({}, {"size": (64 << 20) + 1}, False),
    ],
)
def test_the_numbers_of_a_manifest_have_limits(plan, part, is_valid):
    manifest = Manifest(replace(PLAN, **plan), [replace(PART, **part)])
    if is_valid:
        assert manifests.decode_manifest(stored(manifest), "file") == manifest
    else:
        with pytest.raises(BackupDamaged, match="file is damaged"):
            manifests.decode_manifest(stored(manifest), "file")


def test_each_document_has_the_lowest_format_that_can_hold_it():
    label, head = manifests.label(PLAN, ["age1"]), Head("id", 1, [])
    assert manifests.encode(PLAN) == stored(PLAN, 1) + b"\n"
    assert manifests.encode(label) == stored(label, 2) + b"\n"
    assert logs.encode_head(head) == stored(head, 3) + b"\n"
    with pytest.raises(BackupDamaged, match="there is no format 0"):
        manifests.decode_plan(stored(PLAN, 0), "file")


def test_a_manifest_is_written_only_if_it_can_be_read(monkeypatch):
    size = len(manifests.encode(PLAN))
    monkeypatch.setattr(manifests, "MAX_MANIFEST_BYTES", size)
    manifests.encode(PLAN)
    with pytest.raises(BackupError, match="too many parts"):
        manifests.encode(replace(PLAN, id="id2"))


def test_json_that_is_nested_without_end_is_damage():
    with pytest.raises(BackupDamaged):
        manifests.decode_plan(b'{"other":' + b"[" * 100_000, "file")


def test_optional_fields_are_left_out():
    content = json.loads(manifests.encode(Manifest(PLAN, [PART])))["content"]
    assert "cf" not in content["plan"]["origin"]
    assert "catalogs" not in content["parts"][0]


@pytest.mark.long
def test_the_bounds_of_a_label_are_the_documented_hash():
    expected = hashlib.scrypt(b'["YQ==",""]', salt=b"7/DEFAULT", n=16384, r=8, p=1, dklen=16).hex()
    assert manifests.bounds_of(Span("txn", b"a", b""), ORIGIN) == expected
    assert manifests.bounds_of(ALL, ORIGIN) == ""


def test_every_flaw_in_the_cover_of_a_manifest_is_named():
    bounds = {"1": (b"", b"c"), "2": (b"b", b"d"), "3": (b"e", b"f")}
    listed = [replace(PART, file=name, span=Span("txn", *keys)) for name, keys in bounds.items()]
    assert Manifest(PLAN, listed).gaps() == [
        "2 overlaps another part or lies outside the backup's range",
        "no part holds the transactional keys from b'c' below b'e'",
        "no part holds the transactional keys from b'f'",
    ]


def test_documents_that_threads_share_cannot_be_changed():
    manifest = Manifest(PLAN, [PART])
    outline = manifests.outline(manifest)
    marker = Unfinished("copy", "", [], "")
    for value in (ORIGIN, PLAN, manifest, outline, outline.label, outline.files[0], Head("id", 1, []), marker):
        with pytest.raises(AttributeError, match="immutable"):
            setattr(value, value.__struct_fields__[0], None)


# --- logs and markers -------------------------------------------------------------------------------------------------


def test_a_segment_is_valid_only_in_its_place_and_without_reserved_keys():
    extent, changes = Extent(RUN, 3, 3, 50), [(50, b"key", None)]
    name, data = logs.pack("id", extent, changes, None)
    assert name == f"log-{RUN}-000000003-50-{hashlib.sha256(data).hexdigest()[:16]}-{len(data)}.zst"
    assert logs.unpack("id", extent, data, None) == changes
    for backup, place in (("other", extent), ("id", extent._replace(position=51))):
        with pytest.raises(ValueError, match="another place in the log"):
            logs.unpack(backup, place, data, None)
    with pytest.raises(ValueError, match="reserved key"):
        logs.unpack("id", extent, logs.pack("id", extent, [(50, MARKER_PREFIX, b"")], None)[1], None)


@pytest.mark.parametrize(
    ("stated", "size", "problem"),
    [("-9", 9, None), ("-9", 8, "it has 8 bytes instead of 9"), ("", 8, None), ("", 0, "it is empty")],
)
def test_a_listing_shows_a_segment_of_the_wrong_size(stated, size, problem):
    assert logs.size_problem(logs.extent_of(f"log-{RUN}-000000000-5-{'0' * 16}{stated}.zst", size)) == problem


def test_a_head_of_format_1_claims_no_stop_commit_or_restore():
    head = manifests.decode_head(Head, stored({"backup": "id", "position": 5, "runs": []}), "file")
    assert not any([head.is_stopped, head.ended, head.last_commit, head.before_restore])


def test_a_new_marker_has_counted_nothing_and_lies_under_the_hash_of_its_spans():
    marker = Unfinished("copy", "url", [ALL], "id")
    fields = {name for name, value in msgspec.to_builtins(marker).items() if value}
    assert fields == {"operation", "source", "spans", "identity"}
    digest = hashlib.sha256(b'[{"kind":"txn","start":"","end":""}]').hexdigest()
    assert marker.key == b"\xff\xffpytikv/unfinished/" + digest[:16].encode()


@pytest.mark.parametrize("state", [State.DELETING, State.FOLLOWING, State.WRITING])
def test_earlier_releases_do_not_take_a_working_run_for_a_stopped_one(state):
    assert not in_state(Unfinished("copy", "url", [ALL], "id", ts=5, is_stopped=True), state).is_stopped


def test_errors_without_details_count_nothing():
    assert (PartsLost("text").pairs, VerifyFailed("text").count) == (0, 0)
