"""Shows operators the stored data, lets them repair it, and warns them of stored work that does not proceed.

The answers to commands are dicts. Commands of other releases read them too, so their keys cannot change. Those keys say
*put aside* for dead-lettered.
"""
