"""The applied state of a partition: records, sessions, TTLs, history and intents."""
