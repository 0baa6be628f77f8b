"""The version, read by the build."""

__version__ = "0.4.1"
