"""The agent's HTTP server: its address, TLS and passwords. The metrics and the live page are served by it."""
