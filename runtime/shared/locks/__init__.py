"""Locks, semaphores and rate limiters."""
