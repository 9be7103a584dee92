"""The stored data as operators see and repair it."""
