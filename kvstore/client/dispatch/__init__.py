"""Routes operations to the leaders of their partitions, batches them, and settles the results."""
