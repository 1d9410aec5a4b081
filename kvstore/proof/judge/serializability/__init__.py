"""Whether transactions are strictly serializable, and which anomaly shows that they are not."""
