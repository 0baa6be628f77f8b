"""Checks alert rules with Prometheus' own tool."""

import shutil
import subprocess
from pathlib import Path

from pytikv.tools.monitoring.rules import dump

PROMTOOL = shutil.which("promtool")


def promtool(*words: str, cwd: Path) -> str:
    assert PROMTOOL is not None
    done = subprocess.run([PROMTOOL, *words], cwd=cwd, capture_output=True, text=True, check=False, timeout=60)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def run_unit_tests(rules: Path, tests: list[dict[str, object]], every: str = "1m") -> None:
    suite = {"rule_files": ["recording.yml", "alerts.yml"], "evaluation_interval": every, "tests": tests}
    (rules / "tests.yml").write_text(dump(suite))
    promtool("test", "rules", "tests.yml", cwd=rules)
