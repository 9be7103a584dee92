"""This node and one peer: what is sent, what is heard, and who may say what."""
