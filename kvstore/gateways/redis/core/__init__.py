"""The building blocks of commands: table rows, arguments, replies and transactions."""
