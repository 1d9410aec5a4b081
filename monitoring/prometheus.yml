# An example for Prometheus: every node is started with --metrics-listen HOST:7010.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  - job_name: kvstore # the rules and the dashboard look for this name
    static_configs:
      - targets: [10.0.0.1:7010, 10.0.0.2:7010, 10.0.0.3:7010]
        # labels: {cluster: shop} # on all targets, if this Prometheus watches several clusters
  # If you run these services. The rules look for the first two names.
  # - job_name: kvstore-mirror
  #   static_configs: [{targets: [10.0.1.1:7011]}]
  # - job_name: kvstore-backup
  #   static_configs: [{targets: [10.0.1.1:7012]}]
  # - job_name: kvstore-gateway
  #   static_configs: [{targets: [10.0.1.1:7013]}]
