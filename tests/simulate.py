"""`make sim`: the simulations of `pytikv.tools.simulation`, and the generated tests that are not in the wheel."""

from pytikv.tools.simulation import simulate
from tests.application import runs
from tests.application.query_runs import run_queries
from tests.application.record_kinds.runs import run_records

KINDS = simulate.KINDS | runs.KINDS | {"queries": run_queries, "records": run_records}
RATES = ["queries compared", "records compared"]

if __name__ == "__main__":
    raise SystemExit(simulate.main(kinds=KINDS, command="python -m tests.simulate", rates=RATES))
