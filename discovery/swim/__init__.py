"""Who seems to be alive: SWIM with Lifeguard."""
