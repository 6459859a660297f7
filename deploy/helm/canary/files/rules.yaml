# Made by `make reference` from monitoring/rules/canary.yml, which explains the rules.
groups:
  # --- the service level: availability -----------------------------------------------------------------------------
  #
  # In each period, one delivery is due from each sender to each receiver. It has *arrived* if it was confirmed and came in time. It
  # has *failed* if it was late or missing, if its send was refused, unanswered or skipped, or if a session was missing. Two results do
  # not count:
  #   unwatched  the test client itself had a fault. As arrived, this would hide a failure; as failed, it would page for the test client
  #   replaced   a session was replaced in time, as during a deploy

  - name: canary-slo
    interval: 1m
    rules:
      - record: fleet_shard:canary_deliveries_counted:rate5m
        expr: sum by (fleet, shard) (rate(canary_availability_deliveries_total{result=~"arrived|failed"}[5m]))
      - record: fleet_shard:canary_deliveries_failed:rate5m
        expr: sum by (fleet, shard) (rate(canary_availability_deliveries_total{result="failed"}[5m]))
      - record: fleet_shard:canary_deliveries_counted:rate30m
        expr: sum by (fleet, shard) (rate(canary_availability_deliveries_total{result=~"arrived|failed"}[30m]))
      - record: fleet_shard:canary_deliveries_failed:rate30m
        expr: sum by (fleet, shard) (rate(canary_availability_deliveries_total{result="failed"}[30m]))
      - record: fleet_shard:canary_deliveries_counted:rate1h
        expr: sum by (fleet, shard) (rate(canary_availability_deliveries_total{result=~"arrived|failed"}[1h]))
      - record: fleet_shard:canary_deliveries_failed:rate1h
        expr: sum by (fleet, shard) (rate(canary_availability_deliveries_total{result="failed"}[1h]))
      - record: fleet_shard:canary_deliveries_counted:rate2h
        expr: sum by (fleet, shard) (rate(canary_availability_deliveries_total{result=~"arrived|failed"}[2h]))
      - record: fleet_shard:canary_deliveries_failed:rate2h
        expr: sum by (fleet, shard) (rate(canary_availability_deliveries_total{result="failed"}[2h]))
      - record: fleet_shard:canary_deliveries_counted:rate6h
        expr: sum by (fleet, shard) (rate(canary_availability_deliveries_total{result=~"arrived|failed"}[6h]))
      - record: fleet_shard:canary_deliveries_failed:rate6h
        expr: sum by (fleet, shard) (rate(canary_availability_deliveries_total{result="failed"}[6h]))
      # The rates over days are sums of the 5-minute rates, because a rate over the counters would read millions of samples.
      # 60 is the interval of this group in seconds.
      - record: fleet_shard:canary_deliveries_counted:rate1d
        expr: sum_over_time(fleet_shard:canary_deliveries_counted:rate5m[1d]) * 60 / 86400
      - record: fleet_shard:canary_deliveries_failed:rate1d
        expr: sum_over_time(fleet_shard:canary_deliveries_failed:rate5m[1d]) * 60 / 86400
      - record: fleet_shard:canary_deliveries_counted:rate3d
        expr: sum_over_time(fleet_shard:canary_deliveries_counted:rate5m[3d]) * 60 / 259200
      - record: fleet_shard:canary_deliveries_failed:rate3d
        expr: sum_over_time(fleet_shard:canary_deliveries_failed:rate5m[3d]) * 60 / 259200

      - record: fleet_shard:canary_loss:ratio_rate5m
        expr: fleet_shard:canary_deliveries_failed:rate5m / (fleet_shard:canary_deliveries_counted:rate5m > 0)
      - record: fleet_shard:canary_reach:ratio_rate5m
        expr: 1 - fleet_shard:canary_loss:ratio_rate5m
      - record: fleet:canary_loss:ratio_rate5m
        expr: sum by (fleet) (fleet_shard:canary_deliveries_failed:rate5m) / (sum by (fleet) (fleet_shard:canary_deliveries_counted:rate5m) > 0)
      - record: fleet:canary_reach:ratio_rate5m
        expr: 1 - fleet:canary_loss:ratio_rate5m
      - record: fleet_shard:canary_loss:ratio_rate30m
        expr: fleet_shard:canary_deliveries_failed:rate30m / (fleet_shard:canary_deliveries_counted:rate30m > 0)
      - record: fleet_shard:canary_reach:ratio_rate30m
        expr: 1 - fleet_shard:canary_loss:ratio_rate30m
      - record: fleet:canary_loss:ratio_rate30m
        expr: sum by (fleet) (fleet_shard:canary_deliveries_failed:rate30m) / (sum by (fleet) (fleet_shard:canary_deliveries_counted:rate30m) > 0)
      - record: fleet:canary_reach:ratio_rate30m
        expr: 1 - fleet:canary_loss:ratio_rate30m
      - record: fleet_shard:canary_loss:ratio_rate1h
        expr: fleet_shard:canary_deliveries_failed:rate1h / (fleet_shard:canary_deliveries_counted:rate1h > 0)
      - record: fleet_shard:canary_reach:ratio_rate1h
        expr: 1 - fleet_shard:canary_loss:ratio_rate1h
      - record: fleet:canary_loss:ratio_rate1h
        expr: sum by (fleet) (fleet_shard:canary_deliveries_failed:rate1h) / (sum by (fleet) (fleet_shard:canary_deliveries_counted:rate1h) > 0)
      - record: fleet:canary_reach:ratio_rate1h
        expr: 1 - fleet:canary_loss:ratio_rate1h
      - record: fleet_shard:canary_loss:ratio_rate2h
        expr: fleet_shard:canary_deliveries_failed:rate2h / (fleet_shard:canary_deliveries_counted:rate2h > 0)
      - record: fleet_shard:canary_reach:ratio_rate2h
        expr: 1 - fleet_shard:canary_loss:ratio_rate2h
      - record: fleet:canary_loss:ratio_rate2h
        expr: sum by (fleet) (fleet_shard:canary_deliveries_failed:rate2h) / (sum by (fleet) (fleet_shard:canary_deliveries_counted:rate2h) > 0)
      - record: fleet:canary_reach:ratio_rate2h
        expr: 1 - fleet:canary_loss:ratio_rate2h
      - record: fleet_shard:canary_loss:ratio_rate6h
        expr: fleet_shard:canary_deliveries_failed:rate6h / (fleet_shard:canary_deliveries_counted:rate6h > 0)
      - record: fleet_shard:canary_reach:ratio_rate6h
        expr: 1 - fleet_shard:canary_loss:ratio_rate6h
      - record: fleet:canary_loss:ratio_rate6h
        expr: sum by (fleet) (fleet_shard:canary_deliveries_failed:rate6h) / (sum by (fleet) (fleet_shard:canary_deliveries_counted:rate6h) > 0)
      - record: fleet:canary_reach:ratio_rate6h
        expr: 1 - fleet:canary_loss:ratio_rate6h
      - record: fleet_shard:canary_loss:ratio_rate1d
        expr: fleet_shard:canary_deliveries_failed:rate1d / (fleet_shard:canary_deliveries_counted:rate1d > 0)
      - record: fleet_shard:canary_reach:ratio_rate1d
        expr: 1 - fleet_shard:canary_loss:ratio_rate1d
      - record: fleet:canary_loss:ratio_rate1d
        expr: sum by (fleet) (fleet_shard:canary_deliveries_failed:rate1d) / (sum by (fleet) (fleet_shard:canary_deliveries_counted:rate1d) > 0)
      - record: fleet:canary_reach:ratio_rate1d
        expr: 1 - fleet:canary_loss:ratio_rate1d
      - record: fleet_shard:canary_loss:ratio_rate3d
        expr: fleet_shard:canary_deliveries_failed:rate3d / (fleet_shard:canary_deliveries_counted:rate3d > 0)
      - record: fleet_shard:canary_reach:ratio_rate3d
        expr: 1 - fleet_shard:canary_loss:ratio_rate3d
      - record: fleet:canary_loss:ratio_rate3d
        expr: sum by (fleet) (fleet_shard:canary_deliveries_failed:rate3d) / (sum by (fleet) (fleet_shard:canary_deliveries_counted:rate3d) > 0)
      - record: fleet:canary_reach:ratio_rate3d
        expr: 1 - fleet:canary_loss:ratio_rate3d

  # --- latency and the agent's own delays --------------------------------------------------------------------------
  #
  # From native histograms if Prometheus stores them (`scrape_native_histograms`), otherwise from classic ones.

  - name: canary-latency
    rules:
      - record: fleet_shard_regions:canary_delivery_latency_seconds:p50_5m
        expr: |
          histogram_quantile(0.50, sum by (fleet, shard, sender_region, receiver_region) (rate(canary_delivery_latency_seconds[5m])))
          or histogram_quantile(0.50, sum by (fleet, shard, sender_region, receiver_region, le) (rate(canary_delivery_latency_seconds_bucket[5m])))
      - record: fleet_shard_regions:canary_delivery_latency_seconds:p95_5m
        expr: |
          histogram_quantile(0.95, sum by (fleet, shard, sender_region, receiver_region) (rate(canary_delivery_latency_seconds[5m])))
          or histogram_quantile(0.95, sum by (fleet, shard, sender_region, receiver_region, le) (rate(canary_delivery_latency_seconds_bucket[5m])))
      - record: fleet_shard_regions:canary_delivery_latency_seconds:p99_5m
        expr: |
          histogram_quantile(0.99, sum by (fleet, shard, sender_region, receiver_region) (rate(canary_delivery_latency_seconds[5m])))
          or histogram_quantile(0.99, sum by (fleet, shard, sender_region, receiver_region, le) (rate(canary_delivery_latency_seconds_bucket[5m])))
      - record: fleet_shard:canary_send_duration_seconds:p99_5m
        expr: |
          histogram_quantile(0.99, sum by (fleet, shard) (rate(canary_send_duration_seconds[5m])))
          or histogram_quantile(0.99, sum by (fleet, shard, le) (rate(canary_send_duration_seconds_bucket[5m])))
      - record: fleet_instance_shard:canary_send_lag_seconds:p99_5m
        expr: |
          histogram_quantile(0.99, sum by (fleet, instance, shard) (rate(canary_send_lag_seconds[5m])))
          or histogram_quantile(0.99, sum by (fleet, instance, shard, le) (rate(canary_send_lag_seconds_bucket[5m])))
      - record: fleet_instance:canary_loop_lag_seconds:p99_5m
        expr: |
          histogram_quantile(0.99, sum by (fleet, instance) (rate(canary_loop_lag_seconds[5m])))
          or histogram_quantile(0.99, sum by (fleet, instance, le) (rate(canary_loop_lag_seconds_bucket[5m])))

  # --- alerts: the service -----------------------------------------------------------------------------------------

  - name: canary-delivery
    rules:
      # The alert about the last agent's end needs a link too.
      - record: fleet:canary_runbook_info:last1d
        expr: canary_runbook_info or on () last_over_time(canary_runbook_info[1d])

      # The agents detect incidents with sequential tests that have a configured budget of false pages. This rule only forwards them.
      # It uses open incidents instead of `canary_tier`, because the tier falls as soon as deliveries arrive again, but the incident
      # ends only when its failure is refuted. `keep_firing_for` keeps the alert during a failed scrape. An incident that
      # opens during maintenance of its shard causes no alert before the maintenance ends, and then only if it still fails a
      # minute later. One that has paged before continues to fire.
      - alert: CanaryPage
        expr: |
          max by (fleet, shard, kind) (
            canary_incidents_open unless on (fleet, shard, instance)
            (canary_recovering > 0 and on (fleet, shard) max_over_time(canary_maintenance[1h]) > 0)
          ) > 0
          unless on (fleet, shard) max by (fleet, shard) (max_over_time(canary_maintenance[75s])) > 0
          or
          max by (fleet, shard, kind) (canary_incidents_open) > 0
          and on (fleet, shard, kind) ALERTS{alertname="CanaryPage", alertstate="firing"}
        keep_firing_for: 2m
        labels:
          severity: critical
        annotations:
          summary: >-
            {{ $labels.shard }}:
            {{ range $number, $incident := printf "sort_desc(max by (failure, nodes, builds) (canary_incident_share_ratio{fleet=%q, shard=%q, function='text', kind=%q}) > 0)" $labels.fleet $labels.shard $labels.kind | query -}}
            {{ if $number }}; {{ end }}{{ .Labels.failure }} in {{ .Value | humanizePercentage }} of the tests
            {{- with .Labels.nodes }}, at {{ . }}{{ end }}{{ with .Labels.builds }}, build {{ . }}{{ end }}
            {{- else }}an incident of the kind {{ $labels.kind }} is open{{ end }}
          description: >-
            The test clients have proved a failure of the kind {{ $labels.kind }} on shard {{ $labels.shard }}. To see where, since when, and
            which traces show it, run `canary incidents --open` on the machine of an agent.
          runbook_url: '{{ with query "fleet:canary_runbook_info:last1d" }}{{ first . | label "url" | reReplaceAll "{kind}" $labels.kind }}{{ end }}'

      # Only with `[detection] slow_pages = false`. Otherwise a slowdown is a CanaryPage of the kind `late`.
      - alert: CanarySlow
        expr: |
          max by (fleet, shard) (canary_slow_tickets) > 0
          unless on (fleet, shard) max by (fleet, shard) (max_over_time(canary_maintenance[75s])) > 0
        keep_firing_for: 2m
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ $labels.shard }}:
            {{ range $number, $incident := printf "sort_desc(max by (failure, nodes, builds) (canary_incident_share_ratio{fleet=%q, shard=%q, function='text', kind='late'}) > 0)" $labels.fleet $labels.shard | query -}}
            {{ if $number }}; {{ end }}{{ .Labels.failure }} in {{ .Value | humanizePercentage }} of the tests
            {{- with .Labels.nodes }}, at {{ . }}{{ end }}{{ with .Labels.builds }}, build {{ . }}{{ end }}
            {{- else }}an incident of slow messages is open{{ end }}
          description: >-
            Messages on shard {{ $labels.shard }} arrive by their deadline, but take far longer than usual. To see where and how long,
            run `canary incidents --open` on the machine of an agent.
          runbook_url: '{{ with query "fleet:canary_runbook_info:last1d" }}{{ first . | label "url" | reReplaceAll "{kind}" "late" }}{{ end }}'

      # Multi-window, multi-burn-rate alerts for an objective of 99.9 % of deliveries in time over 30 days (SRE workbook, chapter 5).
      # The long window shows that the loss is significant, the short window that it continues. At least ten deliveries must have
      # failed, because on a shard with little traffic a single one is a large share. These alerts find slow losses, which burn the
      # budget without reaching the detector's threshold. They do not page while an incident of the detector is open, nor afterwards
      # while their short window still contains it. The same applies to maintenance.
      - alert: CanaryBudgetBurn
        expr: |
          fleet_shard:canary_loss:ratio_rate1h > 14.4 * 0.001
          and fleet_shard:canary_loss:ratio_rate5m > 14.4 * 0.001
          and fleet_shard:canary_deliveries_failed:rate1h * 3600 >= 10
          unless on (fleet, shard) max by (fleet, shard) (max_over_time(canary_incidents_open[10m])) > 0
          unless on (fleet, shard) max by (fleet, shard) (max_over_time(canary_maintenance[10m])) > 0
        labels:
          severity: critical
          window: 1h
        annotations:
          summary: "{{ $labels.shard }}: {{ $value | humanizePercentage }} of deliveries failed in the last hour"
          description: >-
            Messages on shard {{ $labels.shard }} do not reach clients in time, 14.4 times as often as the objective of 99.9 % allows.
            At this rate the error budget of 30 days is used up in two days. The dashboard shows where.
          runbook_url: &budget-burn '{{ with query "fleet:canary_runbook_info:last1d" }}{{ first . | label "url" | reReplaceAll "{kind}" "budget-burn" }}{{ end }}'

      - alert: CanaryBudgetBurn
        expr: |
          fleet_shard:canary_loss:ratio_rate6h > 6 * 0.001
          and fleet_shard:canary_loss:ratio_rate30m > 6 * 0.001
          and fleet_shard:canary_deliveries_failed:rate6h * 21600 >= 10
          unless on (fleet, shard) max by (fleet, shard) (max_over_time(canary_incidents_open[35m])) > 0
          unless on (fleet, shard) max by (fleet, shard) (max_over_time(canary_maintenance[35m])) > 0
        labels:
          severity: critical
          window: 6h
        annotations:
          summary: "{{ $labels.shard }}: {{ $value | humanizePercentage }} of deliveries failed in the last six hours"
          description: >-
            Messages on shard {{ $labels.shard }} do not reach clients in time, 6 times as often as the objective of 99.9 % allows.
            At this rate the error budget of 30 days is used up in five days. The dashboard shows where.
          runbook_url: *budget-burn

      - alert: CanaryBudgetBurn
        expr: |
          fleet_shard:canary_loss:ratio_rate1d > 3 * 0.001
          and fleet_shard:canary_loss:ratio_rate2h > 3 * 0.001
          and fleet_shard:canary_deliveries_failed:rate1d * 86400 >= 10
        labels:
          severity: warning
          window: 1d
        annotations:
          summary: "{{ $labels.shard }}: {{ $value | humanizePercentage }} of deliveries failed in the last day"
          description: >-
            Messages on shard {{ $labels.shard }} do not reach clients in time, 3 times as often as the objective of 99.9 % allows.
            At this rate the error budget of 30 days is used up in ten days. The dashboard shows where.
          runbook_url: *budget-burn

      - alert: CanaryBudgetBurn
        expr: |
          fleet_shard:canary_loss:ratio_rate3d > 1 * 0.001
          and fleet_shard:canary_loss:ratio_rate6h > 1 * 0.001
          and fleet_shard:canary_deliveries_failed:rate3d * 259200 >= 10
        labels:
          severity: warning
          window: 3d
        annotations:
          summary: "{{ $labels.shard }}: {{ $value | humanizePercentage }} of deliveries failed in the last three days"
          description: >-
            Messages on shard {{ $labels.shard }} do not reach clients in time, more often than the objective of 99.9 % allows.
            At this rate the error budget of 30 days is used up in thirty days. The dashboard shows where.
          runbook_url: *budget-burn

      - alert: CanarySessionsDetached
        expr: sum by (fleet, shard, region) (canary_sessions{state="detached"}) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} test clients in {{ $labels.region }} have no session on {{ $labels.shard }}"
          description: >-
            They have tried to connect for five minutes. Clients in that region may be unable to connect too. Deliveries from and
            to these test clients count against the availability.
          runbook_url: '{{ with query "fleet:canary_runbook_info:last1d" }}{{ first . | label "url" | reReplaceAll "{kind}" "detached" }}{{ end }}'

  # --- alerts: the probed functions ---------------------------------------------------------------------------------

  - name: canary-functions
    rules:
      # As CanaryPage. A function with `pages = false` only makes a ticket.
      - alert: CanaryFunction
        expr: |
          max by (fleet, shard, function) (
            canary_function_incidents_open{severity="page"} unless on (fleet, shard, instance, function)
            (canary_function_recovering > 0 and on (fleet, shard) max_over_time(canary_maintenance[1h]) > 0)
          ) > 0
          unless on (fleet, shard) max by (fleet, shard) (max_over_time(canary_maintenance[75s])) > 0
          or
          max by (fleet, shard, function) (canary_function_incidents_open{severity="page"}) > 0
          and on (fleet, shard, function) ALERTS{alertname="CanaryFunction", severity="critical", alertstate="firing"}
        keep_firing_for: 2m
        labels:
          severity: critical
        annotations: &function
          summary: >-
            {{ $labels.shard }}:
            {{ range $number, $incident := printf "sort_desc(max by (failure, nodes, builds) (canary_incident_share_ratio{fleet=%q, shard=%q, function=%q}) > 0)" $labels.fleet $labels.shard $labels.function | query -}}
            {{ if $number }}; {{ end }}{{ .Labels.failure }} in {{ .Value | humanizePercentage }} of the tests
            {{- with .Labels.nodes }}, at {{ . }}{{ end }}{{ with .Labels.builds }}, build {{ . }}{{ end }}
            {{- else }}an incident of {{ $labels.function }} is open{{ end }}
          description: >-
            The probes have proved that the function {{ $labels.function }} fails on shard {{ $labels.shard }}. To see where, since when,
            and in which step, run `canary incidents --open` on the machine of an agent.
          runbook_url: &functions '{{ with query "fleet:canary_runbook_info:last1d" }}{{ first . | label "url" | reReplaceAll "{kind}" "functions" }}{{ end }}'

      - alert: CanaryFunction
        expr: |
          max by (fleet, shard, function) (
            canary_function_incidents_open{severity="ticket"} unless on (fleet, shard, instance, function)
            (canary_function_recovering > 0 and on (fleet, shard) max_over_time(canary_maintenance[1h]) > 0)
          ) > 0
          unless on (fleet, shard) max by (fleet, shard) (max_over_time(canary_maintenance[75s])) > 0
          or
          max by (fleet, shard, function) (canary_function_incidents_open{severity="ticket"}) > 0
          and on (fleet, shard, function) ALERTS{alertname="CanaryFunction", severity="warning", alertstate="firing"}
        keep_firing_for: 2m
        labels:
          severity: warning
        annotations: *function

      # State 1 is "not measured". No function is probed while text messages fail, and their incident is the only alert.
      - alert: CanaryFunctionUnmeasured
        expr: |
          min by (fleet, shard, function) (canary_function_state) == 1
          unless on (fleet, shard) max by (fleet, shard) (canary_incidents_open) > 0
          unless on (fleet, shard) max by (fleet, shard) (canary_maintenance) > 0
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.shard }}: {{ $labels.function }} is not measured"
          description: >-
            For half an hour its probes were skipped, or the chat has switched it off, so a failure may be missed. `canary status`
            shows the reason.
          runbook_url: *functions

  # --- alerts: the agents ------------------------------------------------------------------------------------------
  #
  # An agent that reports nothing looks like an agent that finds no failure. A missing watch is therefore a page: customers would be
  # the first to notice the next failure.

  - name: canary-watch
    rules:
      - alert: CanaryAgentDown
        expr: up{job="canary"} == 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "The canary agent {{ $labels.instance }} does not answer"
          description: >-
            Prometheus cannot read the metrics of this agent. Either the agent is down, or the network to it is. Until that is
            repaired, failures that only this agent can detect are missed.
          runbook_url: &canary-silent '{{ with query "fleet:canary_runbook_info:last1d" }}{{ first . | label "url" | reReplaceAll "{kind}" "canary-silent" }}{{ end }}'

      - alert: CanaryAbsent
        expr: absent(up{job="canary"}) and on () absent(canary_build_info)
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "Prometheus has no canary agent to scrape, and none pushes its metrics"
          description: >-
            There is no target with job="canary": the service discovery finds no agent, or the job was renamed. Agents that push their
            metrics have stopped.
          runbook_url: *canary-silent

      # By region, not by agent, so that an agent that restarts under another name causes no alert.
      - alert: CanaryRegionUnwatched
        expr: |
          count by (fleet, shard, region) (present_over_time(canary_sessions{state="attached"}[6h]))
          unless count by (fleet, shard, region) (canary_sessions{state="attached"})
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "No agent watches {{ $labels.shard }} from {{ $labels.region }} any more"
          description: >-
            An agent did so within the last six hours, and now none reports. If you removed the region on purpose, silence this alert
            for six hours.
          runbook_url: *canary-silent

      # An agent whose senders have no session also sends nothing, but it reports that as an incident.
      - alert: CanarySilent
        expr: |
          sum by (fleet, instance) (rate(canary_heartbeats_sent_total[2m])) == 0
          unless on (fleet, instance) sum by (fleet, instance) (canary_incidents_open) > 0
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "The canary agent {{ $labels.instance }} is up and has sent no heartbeat for two minutes"
          description: >-
            The agent answers Prometheus but sends nothing. Its /healthz shows whether its schedule has stopped, its log shows why.
          runbook_url: *canary-silent

      - alert: CanaryBlind
        expr: max by (fleet, instance) (canary_blind) == 1
        keep_firing_for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The canary agent {{ $labels.instance }} is blind"
          description: >-
            A fault of its own has kept the agent from judging for longer than `[agent] void_alarm`. It may miss failures of the
            shards meanwhile. Its /readyz and its log name the fault.
          runbook_url: &blind '{{ with query "fleet:canary_runbook_info:last1d" }}{{ first . | label "url" | reReplaceAll "{kind}" "blind" }}{{ end }}'

      - alert: CanaryClock
        expr: max by (fleet, instance) (canary_clock_wrong) == 1
        keep_firing_for: 1m
        labels:
          severity: warning
        annotations:
          summary: "The clock of the canary agent {{ $labels.instance }} is wrong by seconds"
          description: >-
            It differs from the clocks of the chat servers or of the other agents. Until it is right again, latencies between this
            agent and others are unknown. Its log names the difference.
          runbook_url: '{{ with query "fleet:canary_runbook_info:last1d" }}{{ first . | label "url" | reReplaceAll "{kind}" "clock" }}{{ end }}'

      # The counter appears with its first bug, so its first sample counts as an increase too.
      - alert: CanaryBug
        expr: |
          increase(canary_bugs_total[15m]) > 0
          or (canary_bugs_total unless canary_bugs_total offset 15m) > 0
        labels:
          severity: warning
        annotations:
          summary: "A bug in canary has interrupted a part of {{ $labels.instance }}: {{ $labels.part }}"
          description: >-
            The agent starts the part again, and its other parts continue. If the bug repeats, this part does not work. The log of
            the agent names the bug.
          runbook_url: '{{ with query "fleet:canary_runbook_info:last1d" }}{{ first . | label "url" | reReplaceAll "{kind}" "bug" }}{{ end }}'

      # For faults that come and go, each too short to make the agent blind.
      - alert: CanaryVoid
        expr: |
          sum by (fleet, instance, shard) (rate(canary_deliveries_total{verdict="void"}[10m]))
          / (sum by (fleet, instance, shard) (rate(canary_deliveries_total[10m])) > 0) > 0.2
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value | humanizePercentage }} of the deliveries of {{ $labels.instance }} on {{ $labels.shard }} are void"
          description: >-
            The agent does not count them against the shard, because it had a fault of its own: too little CPU, a stopped process, no
            network, no free file descriptors, or a changed clock. It detects failures of the shard later because of that.
          runbook_url: *blind

      # The metric is 0 for a route that was never exercised. `for` gives a new agent time to start. The 120 seconds and `for` add up to
      # five minutes.
      - alert: CanaryCoverageLost
        expr: |
          count by (fleet, shard) (
            time() - max by (fleet, shard, sender, receiver) (canary_route_exercised_seconds) > 120
          )
        for: 3m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} routes on {{ $labels.shard }} are not exercised"
          description: >-
            For five minutes no heartbeat on these routes counted for or against the shard, so a failure there would not be detected.
            The dashboard and the query in the runbook list them.
          runbook_url: '{{ with query "fleet:canary_runbook_info:last1d" }}{{ first . | label "url" | reReplaceAll "{kind}" "coverage-lost" }}{{ end }}'

      # An agent regards a delay of one second as a stall, and heartbeats due during a stall are void. This alert fires at half of that.
      - alert: CanaryLoopLag
        expr: fleet_instance:canary_loop_lag_seconds:p99_5m > 0.5
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The event loop of {{ $labels.instance }} wakes {{ $value | humanizeDuration }} late"
          description: >-
            The agent has too little CPU, or something blocks its event loop. A delay of more than a second counts as a stall, and
            heartbeats sent during a stall are void.
          runbook_url: *blind

      - alert: CanarySendLag
        expr: fleet_instance_shard:canary_send_lag_seconds:p99_5m > 0.5
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Heartbeats of {{ $labels.instance }} to {{ $labels.shard }} go out {{ $value | humanizeDuration }} late"
          description: >-
            The agent does not keep its schedule. Latencies are still correct, because they are measured from the moment of sending, but
            losses are detected later than promised.
          runbook_url: *blind

      - alert: CanarySpoolGrows
        expr: |
          min_over_time(canary_journal_waiting[15m]) > 100
          and deriv(canary_journal_waiting[15m]) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} rows of the journal of {{ $labels.instance }} wait for {{ $labels.follower }}"
          description: >-
            Their destination (the trace collector, Alertmanager or a webhook) is down, slow, or refuses them. Nothing is lost until the
            journal reaches its limit (`[journal] keep`, `size_max`); then the oldest rows are deleted first.
          runbook_url: &spool '{{ with query "fleet:canary_runbook_info:last1d" }}{{ first . | label "url" | reReplaceAll "{kind}" "spool" }}{{ end }}'

      # Deleting old rows is normal, but deleting rows that were not sent yet is a loss. The counter appears with its first loss, so its
      # first sample counts as an increase too.
      - alert: CanaryRowsDropped
        expr: |
          increase(canary_journal_dropped_total{what=~"unread_.*|refused_.*|unwritten"}[15m]) > 0
          or (canary_journal_dropped_total{what=~"unread_.*|refused_.*|unwritten"}
              unless canary_journal_dropped_total offset 15m) > 0
        labels:
          severity: warning
        annotations:
          summary: "{{ $value | humanize }} rows of the journal of {{ $labels.instance }} were dropped: {{ $labels.what }}"
          description: >-
            These traces, alerts or heartbeats are lost. `unread_`: deleted before they were sent. `refused_`: the destination refused
            them. `unwritten`: the disk failed to store them for too long.
          runbook_url: *spool
