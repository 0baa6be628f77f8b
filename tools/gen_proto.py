"""Generate `src/pytikv/proto/*_pb2.py` and their type stubs from our own `.proto` files.

The compiler is that of grpcio-tools, and its version is pinned: generated code needs a protobuf runtime of at least its
own version, so the requirement in `pyproject.toml` follows it. The compiler has its own virtual environment, because it
limits the version of the runtime, and has no wheel for the newest Python.

    python tools/gen_proto.py            write the files
    python tools/gen_proto.py --check    exit 1 if the committed files are out of date
"""

import argparse
import filecmp
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
PROTO_ROOT = ROOT / "proto"
OUT = ROOT / "src" / "pytikv" / "proto"
COMPILER = "grpcio-tools==1.76.0"
COMPILER_PYTHON = "3.14"
"""The newest Python for which the compiler has wheels."""


def compiler() -> Path | None:
    """Return the Python with the compiler, or None if no Python can run it. Creates its environment on first use."""
    home = ROOT / ".cache" / "gen-proto"
    python = home / "bin" / "python"
    stamp = home / "requirements"
    if stamp.exists() and stamp.read_text() == COMPILER:
        return python
    base = base_python()
    if base is None:
        return None
    subprocess.run([base, "-m", "venv", "--clear", home], check=True)
    # Only the code that it generates needs its dependencies.
    options = ["--quiet", "--no-compile", "--no-deps", "--only-binary", ":all:"]
    subprocess.run([python, "-m", "pip", "install", *options, COMPILER], check=True)
    stamp.write_text(COMPILER)
    return python


def base_python() -> str | None:
    if sys.version.startswith(f"{COMPILER_PYTHON}."):
        return sys.executable
    found = shutil.which(f"python{COMPILER_PYTHON}")
    # A version manager such as pyenv leaves commands on PATH that fail.
    works = found is not None and subprocess.run([found, "-c", ""], capture_output=True, check=False).returncode == 0
    return found if works else None


def generate(python: Path, destination: Path) -> list[Path]:
    """Compile all `.proto` files into `destination`. Return the paths of the new files, relative to it."""
    sources = sorted(PROTO_ROOT.glob("pytikv/proto/*.proto"))
    args = [f"-I{PROTO_ROOT}", f"--python_out={destination}", f"--pyi_out={destination}"]
    subprocess.run([python, "-m", "grpc_tools.protoc", *args, *sources], check=True)
    for stub in destination.rglob("*_pb2.pyi"):
        # An enum member called None cannot be an attribute in Python. It is available by number or by name.
        stub.write_text(re.sub(r"(?m)^ *None: .*\n", "", stub.read_text()))
    return sorted(p.relative_to(destination) for p in destination.rglob("*_pb2.py*"))


def main() -> int:
    parser = argparse.ArgumentParser(description="Generate the protobuf modules.")
    parser.add_argument("--check", action="store_true", help="compare with the committed files, write nothing")
    check: bool = parser.parse_args().check
    python = compiler()
    if python is None:
        print(f"not installed: python{COMPILER_PYTHON}; src/pytikv/proto is not {'checked' if check else 'generated'}")
        return 0 if check else 1
    with tempfile.TemporaryDirectory() as scratch:
        made = generate(python, Path(scratch))
        fresh = {OUT.parent.parent / p: Path(scratch) / p for p in made}
        present = set(OUT.glob("*_pb2.py*"))
        stale = [p for p in fresh if not p.exists() or not filecmp.cmp(p, fresh[p], shallow=False)]
        stale += sorted(present - set(fresh))
        if check:
            for path in stale:
                print(f"stale: {path.relative_to(ROOT)} (run: python tools/gen_proto.py)")
            return 1 if stale else 0
        for path in present - set(fresh):
            path.unlink()
        for path, new in fresh.items():
            path.write_bytes(new.read_bytes())
        print(f"{len(fresh)} files, {len(stale)} changed")
    return 0


if __name__ == "__main__":
    sys.exit(main())
