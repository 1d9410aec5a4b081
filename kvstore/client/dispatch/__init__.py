"""Routes operations to the leaders of their partitions, batches them, and settles the results.

Begin with `dispatcher`. It adds each operation to a batch, or *section* (`sections`,
`read_sections`), in the queue of its partition (`outbox`, `write_queue`). A send queue (`lane`)
takes the sections to the node that `routing` chooses, and `responses` completes or retries them.
`core` holds a client's shared state.
"""
