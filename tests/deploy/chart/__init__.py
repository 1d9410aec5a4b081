"""The Helm chart: what it renders, and its releases as local processes."""
