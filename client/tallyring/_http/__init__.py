"""Sends requests to agents, with retries and failover between regions."""
