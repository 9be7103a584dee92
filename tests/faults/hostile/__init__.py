"""Does a node survive hostile peers? ``make hostile`` tries it on nodes that it starts itself."""
