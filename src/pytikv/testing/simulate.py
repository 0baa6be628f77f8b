"""Old path of `pytikv.tools.simulation.simulate`."""

from pytikv.tools.simulation.simulate import *  # noqa: F403

if __name__ == "__main__":
    from pytikv.tools.simulation.simulate import main

    raise SystemExit(main())
