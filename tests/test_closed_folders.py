"""A path that the user may not examine is not taken for a missing one."""

import errno
import os

import pytest

from pytikv.errors import ConfigError
from pytikv.k8s.kubeconfig import find_access
from pytikv.settings.url import parse_target
from pytikv.tools.cli.session import refuse_missing

pytestmark = pytest.mark.python_version


@pytest.fixture
def closed(tmp_path, monkeypatch):
    """Return a folder whose entries cannot be examined. Permissions would not do, because root ignores them."""
    folder, stat = tmp_path / "closed", os.stat

    def guarded_stat(path, **options):
        if str(path).startswith(f"{folder}{os.sep}"):
            raise PermissionError(errno.EACCES, "Permission denied", str(path))
        return stat(path, **options)

    monkeypatch.setattr(os, "stat", guarded_stat)
    return folder


def test_a_store_in_a_closed_folder_may_exist(closed, tmp_path):
    assert parse_target(f"embedded://{tmp_path / 'absent'}").is_missing()
    assert not parse_target(f"embedded://{closed}").is_missing()
    refuse_missing(f"embedded://{closed}")


def test_a_closed_kubeconfig_does_not_yield_to_the_next_one(closed, tmp_path, monkeypatch):
    other = tmp_path / "other"
    other.write_text(
        "current-context: x\n"
        "clusters: [{name: c, cluster: {server: 'http://127.0.0.1:1'}}]\n"
        "contexts: [{name: x, context: {cluster: c}}]\n"
    )
    monkeypatch.setenv("KUBECONFIG", os.pathsep.join([str(tmp_path / "absent"), str(other)]))
    assert find_access().server == "http://127.0.0.1:1"
    monkeypatch.setenv("KUBECONFIG", os.pathsep.join([str(closed / "config"), str(other)]))
    with pytest.raises(ConfigError, match="cannot read"):
        find_access()
