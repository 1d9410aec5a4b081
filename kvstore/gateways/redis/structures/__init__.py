"""How each Redis type arranges its members in the trees of a collection."""
