"""IPython's autoreload and Dask's `upload_file` load code that the import log does not see."""

import hashlib
import json
import subprocess
import sys

import pytest

pytestmark = [pytest.mark.long, pytest.mark.process]

NOTEBOOK = """
import json, os, pathlib
from IPython.core.interactiveshell import InteractiveShell

shell, found = InteractiveShell.instance(), {}
SOURCE = "BY = %s\\ndef fix(row):\\n    return BY + %s\\n"

def run(cell):
    shell.run_cell(cell).raise_error()

def edit(name, *numbers):
    path = pathlib.Path(name + ".py")
    later = path.stat().st_mtime + 10 if path.exists() else 10
    path.write_text(SOURCE % numbers)
    os.utime(path, (later, later))

def note(case, name):
    run(f"CallerRelease([]); logged = IMPORT_LOG.get('{name}', {name}.__file__); runs = {name}.fix(0)")
    found[case] = shell.user_ns["logged"].source.decode(), shell.user_ns["runs"]

edit("early", 1, 1), edit("shop", 1, 1)
run("from pytikv.jobs.releases import IMPORT_LOG, CallerRelease; import early")
edit("early", 1, 20)
run("%load_ext autoreload\\n%autoreload 2")
run("import shop")
note("edited before autoreload", "early")
edit("shop", 1, 20)
note("function", "shop")
edit("shop", 300, 20)
note("constant", "shop")
run("%autoreload 0")
edit("shop", 1, 1)
note("autoreload is off", "shop")
print(json.dumps(found))
"""


def output_of(program, folder):
    command = [sys.executable, "-c", program]
    return json.loads(subprocess.check_output(command, cwd=folder, text=True, timeout=200).splitlines()[-1])


def test_the_log_has_the_source_that_autoreload_has_patched_into_a_module(tmp_path, monkeypatch):
    pytest.importorskip("IPython")
    monkeypatch.setenv("IPYTHONDIR", str(tmp_path / "ipython"))
    source = "BY = {}\ndef fix(row):\n    return BY + {}\n".format
    assert output_of(NOTEBOOK, tmp_path) == {
        "edited before autoreload": [source(1, 1), 2],
        "function": [source(1, 20), 21],
        "constant": [source(300, 20), 320],
        "autoreload is off": [source(300, 20), 320],
    }


WORKER = """
import json, pathlib, zipfile
from distributed import Client, LocalCluster
from distributed.diagnostics.plugin import UploadFile

def upload(name, source, load=True):
    if name.endswith(".zip"):
        with zipfile.ZipFile("files/" + name, "w") as archive:
            archive.writestr(name[:-4] + "/__init__.py", "from . import inner")
            archive.writestr(name[:-4] + "/inner.py", source)
    else:
        pathlib.Path("files", name).write_text(source)
    # `upload_file` would also import the file in the scheduler, which shares this process.
    client.register_plugin(UploadFile("files/" + name, load=load), name=name + source)

pathlib.Path("files").mkdir()
with LocalCluster(
    n_workers=1, processes=False, host="127.0.0.1", protocol="tcp://", dashboard_address=None, local_directory="dask",
    scheduler_kwargs={"dashboard": False, "dashboard_address": "127.0.0.1:0"},
) as cluster, Client(cluster) as client:
    upload("rates.py", "BY = 1")
    upload("stale.py", "from rates import BY")
    upload("rates.py", "BY = 22")
    upload("fresh.py", "from rates import BY")
    upload("unloaded.py", "BY = 1")
    upload("unloaded.py", "BY = 22", load=False)
    upload("once.zip", "BY = 1")
    upload("twice.zip", "BY = 1")
    upload("twice.zip", "BY = 22")
    import pytikv.jobs.releases
    from pytikv.introspection.module_versions import UNKNOWN, version_of
    names = ["rates", "stale", "fresh", "unloaded", "once.inner", "twice.inner"]
    versions = {name: version_of(name) for name in names}
print(json.dumps({name: None if version == UNKNOWN else version for name, version in versions.items()}))
"""


def test_a_worker_knows_the_files_that_dask_has_loaded_before_pytikv(tmp_path):
    pytest.importorskip("distributed")
    assert output_of(WORKER, tmp_path) == {
        "rates": digest("BY = 22"),
        "fresh": digest("from rates import BY"),
        "once.inner": digest("BY = 1"),
        "unloaded": digest("BY = 1"),
        # These two still have the values of the first upload.
        "stale": None,
        "twice.inner": None,
    }


def digest(source):
    return hashlib.sha256(source.encode()).hexdigest()
