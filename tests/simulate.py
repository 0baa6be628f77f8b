"""`make sim`: the simulations of `pytikv.tools.simulation`, and those of applications, which are not in the wheel."""

from pytikv.tools.simulation import simulate
from tests.application import runs
from tests.application.query_runs import run_queries

KINDS = simulate.KINDS | runs.KINDS | {"queries": run_queries}
RATES = ["queries compared"]

if __name__ == "__main__":
    raise SystemExit(simulate.main(kinds=KINDS, command="python -m tests.simulate", rates=RATES))
