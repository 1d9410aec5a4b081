"""The Helm chart, the systemd unit and the ways to install kvstore."""
