"""Synthetic chat clients that say within seconds when delivery fails, how, and where."""

__version__ = "0.8.0"
