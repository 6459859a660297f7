"""A small chat cluster for tests, compatible with Stream Chat, for deployed and injected faults."""
