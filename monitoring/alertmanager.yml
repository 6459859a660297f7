# An example of Alertmanager routes for canary's alerts, both those that the agents post and those of the Prometheus rules. Merge it into
# your configuration, and check the result with `amtool check-config monitoring/alertmanager.yml`.

route:
  receiver: oncall
  group_by: [alertname, fleet]
  routes:
    # Tickets wake no one. The rules for the Prometheus operator call them `warning`.
    - matchers: ['alertname =~ "Canary.*"', 'severity =~ "ticket|warning"']
      receiver: tickets
      group_by: [alertname, fleet, function, occurrence]
      repeat_interval: 24h

    # The agents post this alert within a second of PAGE. Its labels are the same in every region, so that agents which detect the same
    # fault produce one notification. One notification contains all affected shards; each kind and function gets its own,
    # and so does an incident that pages again. `occurrence` keeps an earlier incident from holding back the next one.
    - matchers: ['alertname = "CanaryIncident"']
      group_by: [alertname, fleet, kind, function, occurrence, page_number]
      group_wait: 5s        # time for the agents of other regions; the incident is already proved when it is posted
      group_interval: 2m    # one notification for shards that fail or recover some seconds apart
      repeat_interval: 5d   # an alert without proof of a repair stays open for four days, and must not wake anyone again

    # These alerts are about one agent only.
    - matchers: ['alertname =~ "CanaryBlind|CanaryAgentDown"']
      group_by: [alertname, fleet, agent, occurrence]
      group_wait: 30s
      repeat_interval: 5d

    # The alert of `canary alerts --test`. It goes to the same receiver as a page.
    - matchers: ['alertname = "CanaryTest"']
      group_by: [alertname, fleet, occurrence]
      group_wait: 0s

receivers:
  - name: oncall
    # Put your pager here: pagerduty_configs, opsgenie_configs, slack_configs ...
    webhook_configs:
      - url: http://127.0.0.1:9094/   # the address of your own webhook receiver
        send_resolved: true
  - name: tickets
    # Put your issue tracker or team chat here.
    webhook_configs:
      - url: http://127.0.0.1:9095/
