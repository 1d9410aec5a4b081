"""What commands are made of: table rows, arguments, replies, and the transaction they run in."""
