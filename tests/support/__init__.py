"""Helpers that tests of several folders share. A helper of one folder lies in that folder."""
