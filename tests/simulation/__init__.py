"""Simulations for testing pytikv itself: whole servers and clients in virtual time, with faults drawn from a seed."""
