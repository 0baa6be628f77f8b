"""Garbage collection as a client sees it: the safe points, and where PD keeps them and the barriers."""
