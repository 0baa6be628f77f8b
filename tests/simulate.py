"""`make sim`: the simulations of `tests.simulation`, and the generated tests of `tests.application`."""

from tests.application import runs
from tests.application.query_runs import run_queries
from tests.application.record_kinds.runs import run_records
from tests.simulation import simulate
from tests.simulation.sharing.runs import run_sharing

KINDS = simulate.KINDS | runs.KINDS | {"queries": run_queries, "records": run_records, "sharing": run_sharing}
RATES = ["queries compared", "records compared"]

if __name__ == "__main__":
    raise SystemExit(simulate.main(kinds=KINDS, rates=RATES))
