"""What lies below the libraries websockets and httpcore: arrival times, TLS files, proxies and names."""
