"""Write the source code that is derived from other source code. Each generator describes its rules.

python tools/generate.py            write the files
python tools/generate.py --check    exit 1 if a file is out of date
"""

import argparse
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import gen_config_page
import gen_options
import gen_overloads
import gen_twins

ROOT = Path(__file__).resolve().parent.parent
RUFF = str(Path(sys.executable).with_name("ruff"))


def formatted(path: Path, text: str) -> str:
    """Return `text` in the project's format, with sorted imports and without unused ones."""
    if path.suffix != ".py":
        return text
    for command in (["check", "--select", "I,F401", "--fix-only"], ["format"]):
        ruff = [RUFF, *command, "--quiet", "--stdin-filename", str(path)]
        text = subprocess.run(ruff, input=text, stdout=subprocess.PIPE, encoding="utf-8", check=True, cwd=ROOT).stdout
    return text


def drafts(package: Path) -> Iterator[tuple[Path, str]]:
    """Yield each generated file with its new text. A generator reads its sources after the earlier ones have run."""
    for generator in (gen_options, gen_twins, gen_overloads, gen_config_page):
        yield from generator.files(package)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--check", action="store_true", help="write nothing")
    parser.add_argument("--package", type=Path, default=ROOT / "src" / "pytikv", help="the folder of the package")
    arguments = parser.parse_args()
    is_stale = False
    for path, draft in drafts(arguments.package):
        text = formatted(path, draft)
        if text == path.read_text(encoding="utf-8"):
            continue
        if arguments.check:
            print(f"{path} is out of date: run `make generate`")
            is_stale = True
        else:
            path.write_text(text, encoding="utf-8")
            print(f"wrote {path}")
    return int(is_stale)


if __name__ == "__main__":
    sys.exit(main())
