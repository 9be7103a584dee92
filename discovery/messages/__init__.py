"""What members say to one another, and how that is written as bytes."""
