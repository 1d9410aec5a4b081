"""The Helm chart on a real Kubernetes: `make test-kubernetes`."""
