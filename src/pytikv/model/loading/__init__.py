"""Loads and exports of many rows."""
