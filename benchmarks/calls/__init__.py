"""How fast is a call? ``python -m benchmarks calls`` times it, and ``counts`` counts its instructions."""
