"""Load shedding: calls that would miss their deadlines are refused early, for one mailbox or for the whole node."""
