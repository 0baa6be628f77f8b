"""Garbage collection as a client sees it: safe points, barriers, and where PD keeps them."""
