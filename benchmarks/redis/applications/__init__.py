"""Job queues and a web application, as workloads for any server with the Redis protocol."""
