"""A new store harms no file that is already in its directory."""

import pytest

import pytikv


@pytest.mark.parametrize(
    "name", ["CURRENT", "LOG", "LOG.old.1", "IDENTITY", "OPTIONS-1", "20240101.log", "3.dbtmp", "7.sst"]
)
def test_a_file_that_rocksdb_would_take_for_its_own_is_refused(tmp_path, name):
    (tmp_path / name).write_text("mine")
    for _ in range(2):
        with pytest.raises(pytikv.StorageError, match=f"the file {name}"):
            pytikv.connect(f"embedded://{tmp_path}")
    assert [(path.name, path.read_text()) for path in tmp_path.iterdir()] == [(name, "mine")]


def test_other_files_stay(tmp_path):
    paths = [tmp_path / name for name in ("app.log", "LOGO", "1.csv")]
    for path in paths:
        path.write_text("mine")
    for _ in range(2):
        pytikv.connect(f"embedded://{tmp_path}").close()
    assert [path.read_text() for path in paths] == ["mine"] * 3


def test_the_database_of_another_program_is_refused_unchanged(tmp_path):
    rocksdict = pytest.importorskip("rocksdict")
    rocksdict.Rdict(str(tmp_path), rocksdict.Options(raw_mode=True)).close()
    before = {path: path.read_bytes() for path in tmp_path.iterdir()}
    with pytest.raises(pytikv.StorageError, match="is not a pytikv store"):
        pytikv.connect(f"embedded://{tmp_path}")
    assert {path: path.read_bytes() for path in tmp_path.iterdir()} == before
