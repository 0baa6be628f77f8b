"""Runs a command, and prints its CPU time in seconds and its peak memory in KiB.

On Linux, a process inherits its parent's peak memory. This parent is small, unlike a long benchmark run.
"""

import resource
import subprocess
import sys

if __name__ == "__main__":
    code = subprocess.call(sys.argv[1:], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    print(usage.ru_utime + usage.ru_stime, usage.ru_maxrss)
    sys.exit(code)
