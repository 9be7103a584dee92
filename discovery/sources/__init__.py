"""Discovery sources (seeds, DNS, multicast), which find peer addresses, and the schedule for dialling them."""
