"""Requests to a cluster: settings, connections, and the retry rules."""
