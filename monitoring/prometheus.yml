# An example configuration of Prometheus that scrapes canary agents and sends alerts to Alertmanager. Merge it into yours, and check the
# result with `promtool check config monitoring/prometheus.yml`.
#
#   prometheus --config.file=monitoring/prometheus.yml --enable-feature=exemplar-storage
#
# With this feature, Prometheus stores exemplars, which link latencies to traces.

global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - rules/*.yml

alerting:
  alertmanagers:
    - static_configs:
        - targets: ["127.0.0.1:9093"]

scrape_configs:
  # One target per agent. Any service discovery works. The rules expect this job name. Do not add target labels called `fleet` or
  # `region`: the metrics already have them.
  - job_name: canary
    # Else a target label such as `node` or `shard` would replace the one that names a part of the chat.
    honor_labels: true
    # Store latencies in the same buckets as the agents, which are 9 % wide, instead of one bucket for each power of two. The rules and
    # the dashboard work with both. Prometheus 2.40 to 3.7 does not have this setting, but the option --enable-feature=native-histograms.
    # scrape_native_histograms: true
    static_configs:
      - targets: ["127.0.0.1:9464"]
