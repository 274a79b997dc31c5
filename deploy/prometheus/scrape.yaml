# A Prometheus configuration that scrapes each member and evaluates rules.yaml:
#   prometheus --config.file=scrape.yaml
# If you already run Prometheus, copy the job to its `scrape_configs` and add rules.yaml to its `rule_files`.

global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - rules.yaml

scrape_configs:
  # Use one job for each cluster. The rules and the dashboard select jobs whose names begin with `quorate`.
  - job_name: quorate
    static_configs:
      # The client addresses of all members, including replicas, or the addresses of `--listen-metrics-urls`. A
      # superseded member responds only at the latter.
      - targets:
          - 10.0.0.1:2379
          - 10.0.0.2:2379
          - 10.0.0.3:2379

    # For members with TLS, using the files that `quorate cert user prod prometheus --password-login` writes:
    # scheme: https
    # tls_config:
    #   ca_file: /etc/prometheus/quorate/ca.crt
    #   cert_file: /etc/prometheus/quorate/client.crt
    #   key_file: /etc/prometheus/quorate/client.key

    # For the members of kubernetes/statefulset.yaml, instead of `static_configs`:
    # dns_sd_configs:
    #   - names: [quorate-peers.NAMESPACE.svc.cluster.local]
    #     type: A
    #     port: 2381
