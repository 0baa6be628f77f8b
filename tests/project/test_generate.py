"""`tools/generate.py` carries changes of a class over to its twin, and keeps what is written by hand."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.paths import ROOT

NEW_METHOD = '''
    async def touch(self, key: bytes, /, *more: bytes, ttl: int = 5) -> bool:
        """Prolong the life of keys."""
        return True

    async def exists('''


def generate(*arguments):
    command = [sys.executable, ROOT / "tools" / "generate.py", *arguments]
    return subprocess.run(command, capture_output=True, text=True, check=False)


def replace(path, old, new):
    text = path.read_text()
    assert old in text
    path.write_text(text.replace(old, new, 1))


@pytest.fixture
def package(tmp_path: Path) -> Path:
    shutil.copy(ROOT / "pyproject.toml", tmp_path)
    unused = shutil.ignore_patterns("__pycache__", "server", "proto", "tools")
    return shutil.copytree(ROOT / "src" / "pytikv", tmp_path / "src" / "pytikv", ignore=unused)


@pytest.mark.long
def test_the_generated_code_is_up_to_date():
    done = generate("--check")
    assert (done.returncode, done.stdout, done.stderr) == (0, "", "")


@pytest.mark.long
def test_changes_reach_the_twin(package):
    original, twin = package / "client/raw/client.py", package / "client/raw/blocking.py"
    replace(original, "\n    async def exists(", NEW_METHOD)
    replace(original, "Return the value of `key`", "Fetch the value of `key`")
    before = twin.read_text()
    checked = generate("--check", "--package", package)
    assert (checked.returncode, checked.stdout) == (1, f"{twin} is out of date: run `make generate`\n")
    assert twin.read_text() == before

    assert generate("--package", package).stdout == f"wrote {twin}\n"
    after = twin.read_text()
    assert "    def touch(self, key: bytes, /, *more: bytes, ttl: int = 5) -> bool:\n" in after
    assert "return self._rt.run(self._core.touch(key, *more, ttl=ttl))\n" in after
    assert "Fetch the value of `key`" in after
    assert "self._last_core._backend.get(key)" in after


@pytest.mark.long
def test_an_option_is_declared_once(package):
    new = '    pace: int = field(default=1, metadata=kinds.kind(kinds.integer(1, 9), view="raw"))\n    batch_keys: '
    replace(package / "settings/client_config.py", "    batch_keys: ", new)
    assert generate("--package", package).returncode == 0
    types = (package / "client/option_types.py").read_text()
    assert types.index("class RawViewOptions") < types.index("    pace: int | None\n") < types.index("    pace: int\n")
    assert " pace," in (package / "client/raw/blocking.py").read_text()
    assert " pace," not in (package / "client/txn/blocking/client.py").read_text()


@pytest.mark.long
def test_a_method_by_hand_needs_the_parameters_of_its_original(package):
    replace(
        package / "client/txn/client.py", "def begin(self, pessimistic: bool = False", "def begin(self, eager=False"
    )
    done = generate("--package", package)
    assert done.returncode == 1
    assert "TransactionClient.begin needs the parameters of its original" in done.stderr
