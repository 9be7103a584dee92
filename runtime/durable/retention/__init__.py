"""The end of data: expiry, erasure, and the collection of empty rows and of receipts."""
