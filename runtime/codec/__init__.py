"""Serialization of values and exceptions to msgpack and back, with limits on the decoding of untrusted input."""
