"""Turns values into payloads, and back. Start with `packer`."""
