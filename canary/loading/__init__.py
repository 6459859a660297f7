"""Reads the files that a user writes: text in its usual encodings, and the configuration with its secrets."""
