"""Bulk loads (`load`) and exports (`export`) of tables."""
