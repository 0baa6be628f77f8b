"""Without rocksdict, whatever would open a store on disk says so, with advice that works on this Python."""

import sys

import pytest

import pytikv
from pytikv.cluster import LocalCluster
from pytikv.settings import disk_support


@pytest.mark.parametrize(
    ("newest", "advice"),
    [((3, 99), r'needs rocksdict: run pip install "pytikv\[server\]"'), ((3, 10), "no release .* use Python 3.10,")],
)
def test_the_error_names_the_package_and_a_way_out(monkeypatch, tmp_path, newest, advice):
    monkeypatch.setitem(sys.modules, "rocksdict", None)
    monkeypatch.setattr(disk_support, "_NEWEST_PYTHON", newest)
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path))
    with pytest.raises(pytikv.ConfigError, match=advice):
        pytikv.connect(f"embedded://{tmp_path}/store")
    assert not (tmp_path / "store").exists()
    with pytest.raises(pytikv.ConfigError, match=advice):
        LocalCluster().start()
