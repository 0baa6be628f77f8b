"""`make sim`: the simulations of `pytikv.tools.simulation`, and the kind `app`, which is not in the wheel."""

from pytikv.tools.simulation import simulate
from tests.application.runs import run_app

KINDS = simulate.KINDS | {"app": run_app}

if __name__ == "__main__":
    raise SystemExit(simulate.main(kinds=KINDS, command="python -m tests.simulate"))
