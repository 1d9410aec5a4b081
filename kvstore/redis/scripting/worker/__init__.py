"""The process that runs scripts. It imports no client, and knows only its two pipes."""
