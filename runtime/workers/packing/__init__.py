"""Turns values into payloads, and back.

`packer` does that, with the help of `functions`, `arrays`, and `script_state` for the globals of a script.
"""
