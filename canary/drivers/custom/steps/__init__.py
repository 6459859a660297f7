"""What the steps of a description share: how they send, and how their answers and deliveries are read."""
