"""Run Windows' Python under Wine, with the source of this checkout. The first call installs all that it needs.

    python tools/windows.py -m pytest tests/rt       the arguments are those of python.exe
    python tools/windows.py -m pytikv demo
    python tools/windows.py --install                only install; exit with 3 if Wine or micromamba is missing

Wine comes from Debian, Python from conda-forge, and the packages are the Windows wheels of `locks/test.txt`. All but
Wine is kept in `.cache/windows`. The script itself needs `packaging` and `setuptools`, which `.venv` has.
"""

import contextlib
import hashlib
import os
import re
import shutil
import signal
import struct
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path

from packaging.markers import Marker

ROOT = Path(__file__).resolve().parent.parent
HOME = ROOT / ".cache" / "windows"
PYTHON = HOME / "python"
PREFIX = HOME / "wine"

VERSION = (ROOT / ".python-version").read_text().strip()
MARKERS = {
    "os_name": "nt",
    "sys_platform": "win32",
    "platform_system": "Windows",
    "platform_machine": "AMD64",
    "python_version": VERSION,
    "python_full_version": f"{VERSION}.0",
}
NOT_INSTALLED = 3
SERVER_START_SECONDS = 120
LIBRARIES = (
    # Wine would download Mono and Gecko, add entries to the desktop's menus, and debug each crash.
    "mscoree,mshtml,winemenubuilder.exe,winedbg.exe=",
    # Python's `platform` asks WMI first, which crashes in Wine 8.
    "wbemprox=",
    # Each `stat` would ask this driver, in a third process, for the serial number of the volume.
    "mountmgr.sys=",
    # With Wine's C++ runtime, RocksDB hangs when it closes its second store. Microsoft's comes with Python.
    "msvcp140,vcruntime140,vcruntime140_1=n",
    # Wine's C runtime lacks functions that numpy calls. Wine's own programs do not find Microsoft's, and keep theirs.
    "ucrtbase=n,b",
)
DEBIAN_PACKAGES = ("wine", "wine64", "binutils")


def windows_path(path: Path) -> str:
    return "Z:" + str(path).replace("/", "\\")


def wine_environment() -> dict[str, str]:
    folders = (PYTHON, PYTHON / "Library" / "bin", PYTHON / "Scripts")
    return os.environ | {
        "PYTHONDONTWRITEBYTECODE": "",
        "WINEPREFIX": str(PREFIX),
        "WINEDEBUG": "-all",
        "WINEDLLOVERRIDES": ";".join(LIBRARIES),
        "WINEPATH": ";".join(map(windows_path, folders)),
        # Wine decodes the names of files with this locale. Windows' Python still gets the code page 1252.
        "LC_ALL": "C.UTF-8",
    }


def locked_requirements() -> str:
    """Return the entries of `locks/dev.txt` that the tests need on Windows. pip would apply the markers to Linux."""
    wanted = {word for part in ("base", "test") for word in (ROOT / "locks" / f"{part}.txt").read_text().split()}
    entries = []
    for entry in re.split(r"\n(?=\w)", (ROOT / "locks" / "dev.txt").read_text())[1:]:
        pin, _, marker = entry.partition(" \\")[0].partition(" ; ")
        if pin in wanted and (not marker or Marker(marker).evaluate(MARKERS)):
            entries.append(" ".join([pin, *re.findall(r"--hash=\S+", entry)]))
    return "\n".join(entries)


def install_wine() -> None:
    environment = os.environ | {"DEBIAN_FRONTEND": "noninteractive"}
    subprocess.run(["apt-get", "update", "-qq"], check=True)
    command = ["apt-get", "install", "-y", "-qq", "--no-install-recommends", *DEBIAN_PACKAGES]
    subprocess.run(command, check=True, env=environment, stdout=subprocess.DEVNULL)


def create_prefix() -> None:
    """Create Wine's Windows folder, and add a library that extensions in Rust need and that Wine 8 lacks."""
    PREFIX.mkdir(exist_ok=True)
    with wine_server():
        run_quietly("wine", "winecfg", "-v", "win10")
    library = PREFIX / "drive_c" / "windows" / "system32" / "bcryptprimitives.dll"
    if library.exists():
        return
    with tempfile.TemporaryDirectory() as folder:
        Path(folder, "exports.def").write_text("EXPORTS\nProcessPrng = advapi32.SystemFunction036\n")
        # The linker needs an object file. This is the COFF header for x86-64, with one empty section.
        Path(folder, "data.o").write_bytes(struct.pack("<HH16x8s32x", 0x8664, 1, b".text"))
        link = ["ld", "-m", "i386pep", "--dll", "-e", "0", "-o", str(library), "data.o", "exports.def"]
        subprocess.run(link, cwd=folder, check=True)


def bundled_pip() -> Path:
    """Return the path of the pip wheel in Windows' Python. Linux runs it too, because uv installs no pip."""
    [wheel] = PYTHON.glob("Lib/ensurepip/_bundled/pip-*.whl")
    return wheel / "pip"


def install_python() -> None:
    shutil.rmtree(PYTHON, ignore_errors=True)
    create = ["micromamba", "create", "-y", "-q", "-p", str(PYTHON), "--platform", "win-64", "-c", "conda-forge"]
    subprocess.run([*create, f"python={VERSION}"], check=True, stdout=subprocess.DEVNULL)
    requirements = HOME / "requirements.txt"
    requirements.write_text(locked_requirements())
    install = [sys.executable, str(bundled_pip()), "install", "--quiet", "--disable-pip-version-check", "--no-compile"]
    install += ["--no-deps", "--no-build-isolation", "--require-hashes", "--upgrade", "-r", str(requirements)]
    install += ["--platform", "win_amd64", "--python-version", VERSION, "--ignore-requires-python"]
    subprocess.run([*install, "--target", str(PYTHON / "Lib" / "site-packages")], check=True)


def install_pytikv() -> None:
    """Install the checkout with Windows' own pip, which also writes `pytikv.exe`."""
    # Wine 8 lacks this function, and `shutil` does without it.
    (PYTHON / "Lib" / "site-packages" / "wine.pth").write_text("import _winapi; del _winapi.CopyFile2\n")
    install = [windows_path(bundled_pip()), "install", "--quiet", "--no-index", "--no-deps", "--no-build-isolation"]
    if run_python([*install, "--editable", windows_path(ROOT)]):
        sys.exit("could not install pytikv for Windows' Python")


def once(step: Callable[[], None], inputs: str = "") -> None:
    """Run an installation step, unless it has already succeeded with the same inputs."""
    stamp = HOME / f".has-{step.__name__}"
    digest = hashlib.sha256(inputs.encode()).hexdigest()
    if not stamp.exists() or stamp.read_text() != digest:
        print(step.__name__.replace("_", " "), flush=True)
        step()
        stamp.write_text(digest)


def run_quietly(*command: str) -> None:
    with (HOME / "wine.log").open("ab") as log:
        subprocess.run(command, env=wine_environment(), stdin=subprocess.DEVNULL, stdout=log, stderr=log, check=True)


def has_server() -> bool:
    return subprocess.run(["wineserver", "--kill=0"], env=wine_environment(), capture_output=True).returncode == 0


@contextlib.contextmanager
def wine_server() -> Iterator[None]:
    """Run Wine's server in this session; see `run_in_own_session`. It ends a second after its last program."""
    # Debian's server needs two calls to replace its temporary folder, and two at once would choose different ones.
    has_server()
    has_server()
    with subprocess.Popen(["wineserver", "--foreground", "--persistent=1"], env=wine_environment()) as server:
        # A program that found no server would start one in another session. This one exits if another is running.
        # The server does not announce that it is ready, so it is polled.
        deadline = time.monotonic() + SERVER_START_SECONDS
        while server.poll() is None and not has_server():
            if time.monotonic() > deadline:
                server.kill()
                sys.exit(f"Wine's server did not start within {SERVER_START_SECONDS} s")
            time.sleep(0.05)
        # Wine's services would otherwise start with Python, inherit its pipes and keep them open.
        run_quietly("wineboot")
        yield


def run_python(arguments: list[str]) -> int:
    """Run python.exe and return its exit code. Under Wine it starts only if its standard streams are pipes."""
    command = ["wine", str(PYTHON / "python.exe"), *arguments]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
    with wine_server(), subprocess.Popen(command, env=wine_environment(), **pipes) as python:
        assert python.stdin is not None
        assert python.stdout is not None
        python.stdin.close()
        while output := os.read(python.stdout.fileno(), 1 << 16):
            sys.stdout.buffer.write(output)
            sys.stdout.buffer.flush()
    return python.returncode


def missing_programs() -> list[str]:
    """Install Wine if that is possible, and return the programs that are still missing."""
    if not shutil.which("micromamba"):
        return ["micromamba"]
    if not all(map(shutil.which, ("wine", "ld"))) and shutil.which("apt-get") and os.geteuid() == 0:
        install_wine()
    return [name for name in ("wine", "ld") if not shutil.which(name)]


def main() -> int:
    if missing := missing_programs():
        print(f"not installed: {', '.join(missing)}; the tests for Windows are skipped")
        return NOT_INSTALLED
    HOME.mkdir(parents=True, exist_ok=True)
    packages = VERSION + locked_requirements()
    once(create_prefix)
    once(install_python, packages)
    once(install_pytikv, packages)
    return 0 if sys.argv[1:] == ["--install"] else run_python(sys.argv[1:])


def run_in_own_session() -> int:
    """Run this script again in a new session, and pass on the signals of the terminal.

    An import makes dozens of round trips to Wine's server. Linux divides the cores among sessions, so if Python and the
    server have one to themselves, neither waits behind other programs for its turn to answer.
    """
    with subprocess.Popen([sys.executable, *sys.argv], start_new_session=True) as script:
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
            signal.signal(number, lambda received, _: os.killpg(script.pid, received))
    return script.returncode


if __name__ == "__main__":
    sys.exit(main() if os.getsid(0) == os.getpid() else run_in_own_session())
