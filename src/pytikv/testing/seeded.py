"""Random numbers that are independent by name: one more draw in one place does not change the others."""

import random


class SeededRandom(random.Random):
    """A random generator with independent, named children."""

    def __init__(self, seed: str) -> None:
        super().__init__(seed)
        self._name = seed

    def child(self, name: str) -> SeededRandom:
        """Return the generator called `name`. It depends only on the seed and the name."""
        return SeededRandom(f"{self._name}/{name}")
