"""The ways in which a node ends its activations: when they are idle, move, or the node leaves or is declared lost."""
