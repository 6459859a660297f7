"""Turns events into log entries. The terminal prints them, and the timeline of a report lists them."""
