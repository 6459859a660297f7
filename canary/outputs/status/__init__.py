"""The state of one agent and of the fleet as data.

The live page, the live screen, `canary status` and the alerts read it.
"""
