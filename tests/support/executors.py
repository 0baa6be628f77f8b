"""An executor that stands for other processes, but runs its tasks in the caller's thread."""

from concurrent.futures import Executor, Future


class Elsewhere(Executor):
    """Is treated like a pool of processes, but runs each task at once: so many `times`, and after `before`."""

    def __init__(self, times=1, before=lambda number: None):
        self.times, self.before, self.shown = times, before, []

    def submit(self, function, /, *args):
        self.before(len(self.shown))
        self.shown.append(f"{function.__name__}{args!r}")
        future = Future()
        try:
            future.set_result([function(*args) for _ in range(self.times)][-1])
        except Exception as error:
            future.set_exception(error)
        return future
