"""Watches, and the always-on actors that share their backups."""
