"""The old path of `canary.fleet.probes.rounds`."""  # old name
