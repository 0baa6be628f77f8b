"""The other Python clients with our server, and together with pytikv in one process.

`make peers` installs them in separate environments in .cache. Without those, these tests are skipped.
`make interop` runs all clients, including those in other languages.
"""

import importlib.util
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from types import ModuleType

import pytest

from tests.support.paths import ROOT

pytestmark = pytest.mark.peers


@pytest.fixture(scope="module")
def interop() -> Iterator[ModuleType]:
    """Import interop/run.py as a module."""
    patch = pytest.MonkeyPatch()
    patch.syspath_prepend(ROOT / "interop")
    spec = importlib.util.spec_from_file_location("interop_run", ROOT / "interop" / "run.py")
    assert spec is not None
    assert spec.loader is not None
    module = importlib.util.module_from_spec(spec)
    sys.modules["interop_run"] = module
    spec.loader.exec_module(module)
    yield module
    patch.undo()


def environment(client: str) -> Path:
    """Return the folder of a client's environment, or skip the test. Needs the fixture `interop`."""
    peers = importlib.import_module("peers")
    if not peers.is_installed(client):
        pytest.skip(f"{client} is not installed: `make peers` does it")
    return peers.FOLDERS[client]


@pytest.mark.long
@pytest.mark.process
@pytest.mark.parametrize(
    ("name", "mode"),
    [("tikv-python", "v1"), ("tikv-python", "v1ttl"), ("tikv-client", "v1"), ("tikv-client, txn", "v1")],
)
def test_a_peer_reads_and_writes_the_same_keys(interop: ModuleType, name: str, mode: str) -> None:
    (peer,) = (p for p in interop.PEERS if p.name == name)
    environment(name.removesuffix(", txn"))
    command = peer.build()
    with interop.serve(mode) as address:
        result = interop.run_peer(peer, command, mode, address)
    assert result.failures == []
    assert result.passed >= 12


OURS = "from pytikv.proto import errorpb_pb2, kvrpcpb_pb2, metapb_pb2, pdpb_pb2, tikvpb_pb2; import pytikv"
THEIRS = "import tikv; from tikv._proto import kvrpcpb_pb2 as theirs"
USE = """
ours = kvrpcpb_pb2.RawPutRequest(key=b"k", value=b"v", context=kvrpcpb_pb2.Context(region_id=7))
other = theirs.RawPutRequest.FromString(ours.SerializeToString())
assert (other.key, other.value, other.context.region_id) == (b"k", b"v", 7)
assert type(other) is not type(ours)
print("both work")
"""


@pytest.mark.long
@pytest.mark.usefixtures("interop")
@pytest.mark.parametrize("order", [(OURS, THEIRS), (THEIRS, OURS)], ids=["ours first", "theirs first"])
def test_both_packages_load_in_one_process(order: tuple[str, str]) -> None:
    (site,) = environment("tikv-python").glob("lib/python*/site-packages")
    code = "\n".join([f"import sys; sys.path.append({str(site)!r})", *order, USE])
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, timeout=60, check=False)
    assert done.stdout.strip() == "both work", done.stderr
