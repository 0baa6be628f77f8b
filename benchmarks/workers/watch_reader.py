"""Reads the watch of `watch_measures.py` in another process than the measured client's."""

import collections
import contextlib
import sys
import threading

import loop

import pytikv


def main() -> None:
    """Serve the cases. A watch is read in the background, from the case that opens it until the case "close"."""
    db = pytikv.TransactionClient.connect(sys.argv[1])
    stack = contextlib.ExitStack()

    def begin(*, ordered: bool) -> None:
        watch = stack.enter_context(db.watch(b"steady", ordered=ordered))
        while watch.lag.reason == "scan":
            watch.poll(0.005)
        threading.Thread(target=collections.deque, args=(watch, 0)).start()

    loop.serve(
        {
            "ordered": lambda _: begin(ordered=True),
            "unordered": lambda _: begin(ordered=False),
            "close": lambda _: stack.close(),
        }
    )


if __name__ == "__main__":
    main()
