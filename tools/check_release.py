"""Check the last commit as a user gets it: from its wheel and from its git URL, each in a new environment.

`pytikv --version` must print the version of the source, and the README's Python examples must run with the extras that
the README installs first. Then the tutorial's examples must print what it shows, with the extras that it asks for.

    python tools/check_release.py
"""

import re
import subprocess
import sys
import tempfile
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
TUTORIAL_EXTRAS = "[model,server,cli]"
# The module `examples` needs only the standard library, so it runs in the new environment.
TUTORIAL = f"""
import pathlib, sys, tempfile
from pytikv.testing import ServerProcess
sys.path.append({str(ROOT / "tests" / "project" / "docs")!r})
from examples import check_console_examples, check_python_examples
for check in (check_console_examples, check_python_examples):
    with ServerProcess(None, api_version="2") as server, tempfile.TemporaryDirectory() as folder:
        check(pathlib.Path({str(ROOT / "docs" / "tutorial.md")!r}), server.url, pathlib.Path(folder))
"""


def run(*command: str | Path, folder: Path = ROOT) -> str:
    return subprocess.run(command, cwd=folder, check=True, stdout=subprocess.PIPE, text=True).stdout.strip()


def new_environment(folder: Path) -> Path:
    """Return the folder with the programs of a new environment."""
    run(sys.executable, "-m", "venv", folder)
    return folder / "bin"


def check(programs: Path, source: str) -> None:
    readme = run("git", "show", "HEAD:README.md")
    extras = re.findall(r"pytikv(\[[a-z,]+\])", readme)[0]
    version = re.findall(r'__version__ = "(.+)"', run("git", "show", "HEAD:src/pytikv/_version.py"))[0]
    run(programs / "pip", "install", "--quiet", f"pytikv{extras} @ {source}")
    printed = run(programs / "pytikv", "--version")
    if printed != f"pytikv {version}":
        sys.exit(f"{source} calls itself {printed!r}, not {version}")
    examples = re.findall(r"^```python\n(.*?)^```", readme, re.MULTILINE | re.DOTALL)
    run(programs / "python", "-c", "\n".join(examples), folder=programs)
    run(programs / "pip", "install", "--quiet", f"pytikv{TUTORIAL_EXTRAS} @ {source}")
    run(programs / "python", "-c", TUTORIAL, folder=programs)
    print(f"{source}: {printed}; {len(examples)} examples and the tutorial run")


def main() -> None:
    # Older versions of pip refuse a git URL without a host.
    url = f"git+{ROOT.as_uri().replace('file://', 'file://localhost', 1)}@{run('git', 'rev-parse', 'HEAD')}"
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        programs = new_environment(folder / "from-wheel")
        run(programs / "pip", "wheel", "--quiet", "--no-deps", "--wheel-dir", folder, url)
        (wheel,) = folder.glob("*.whl")
        check(programs, wheel.as_uri())
        check(new_environment(folder / "from-git"), url)


if __name__ == "__main__":
    main()
