"""What imports, restores, repairs and mirrors share to compare and write many keys."""
