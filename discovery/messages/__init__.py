"""The membership protocol's messages, their wire encoding, and the effects that its state machines return."""
