"""`table load` prints the warnings of a folder as plain lines, with its own options."""

import dataclasses

import pytest

from pytikv.model import Table


@dataclasses.dataclass
class Item:
    id: int
    note: str | None
    kg: float


items = Table("item", Item, key="id")


@pytest.mark.filterwarnings("default::UserWarning")
def test_a_file_that_disagrees_with_its_neighbour_is_named(run, url, tmp_path):
    folder = tmp_path / "files"
    folder.mkdir()
    (folder / "a.tsv").write_text("id\tnote\tkg\n1\t\\N\t2,5\n")
    (folder / "b.tsv").write_text("id\tnote\tkg\n2\tC:\\new\t1.250\n")
    done = run("table", "load", "item", str(folder), "--tables", __name__)
    assert done.code == 2
    assert "column 'kg' of b.tsv" in done.err
    assert "add --decimal comma" in done.err
    done = run("table", "load", "item", str(folder), "--tables", __name__, "--decimal", "comma")
    assert "b.tsv" in done.err
    assert "add --format dump" in done.err
    assert "UserWarning" not in done.err
