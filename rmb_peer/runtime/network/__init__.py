"""Addresses, proxies, trusted servers, and the causes of failed connections."""
