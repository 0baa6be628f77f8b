"""h2spec, a conformance suite for HTTP/2 servers."""

import json
import re
import subprocess
import time
import urllib.request

from programs import BIN, GO_FLAGS, HERE, Skipped, run_build, tool
from results import Result

H2SPEC = "github.com/summerwind/h2spec/cmd/h2spec@v2.2.1+incompatible"


def h2spec(address: str) -> Result:
    """Run summerwind/h2spec, built from its Go module, on the store's port.

    PD's port would fail one case: it also serves HTTP/1, so it answers an invalid preface.
    """
    result, started = Result("h2spec --strict", "v1"), time.monotonic()
    with urllib.request.urlopen(f"http://{address}/pd/api/v1/stores", timeout=10) as answer:
        address = json.load(answer)["stores"][0]["store"]["address"]
    try:
        run_build([tool("go"), "install", *GO_FLAGS, H2SPEC], HERE, GOBIN=str(BIN))
    except (Skipped, RuntimeError) as reason:
        result.skipped = str(reason)[:80]
        return result
    host, _, port = address.rpartition(":")
    command = [str(BIN / "h2spec"), "--strict", "-h", host, "-p", port]
    done = subprocess.run(command, capture_output=True, text=True, timeout=600, check=False)
    count = re.search(r"(\d+) tests, (\d+) passed, (\d+) skipped, (\d+) failed", done.stdout)
    result.passed = int(count[2]) if count else 0
    if done.returncode or count is None:
        result.failures.append(done.stdout[-800:] or done.stderr[-200:])
    result.seconds = time.monotonic() - started
    return result
