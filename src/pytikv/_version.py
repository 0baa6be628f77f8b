"""The version, read by the build."""

__version__ = "0.7.0"
