"""The old path of `canary.fleet.probes.batch`."""  # old name
