"""A small chat cluster for tests, compatible with Stream Chat, in which faults can be deployed and injected."""
