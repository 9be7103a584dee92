"""What must hold in a simulation, whatever story is told."""
