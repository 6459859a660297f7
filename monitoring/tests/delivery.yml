# Tests of the alerts about the chat service. Run them with `promtool test rules monitoring/tests/*.yml`.
# `0+60x10` is a counter that increases by 60 each minute, ten times. `ALERTS` contains firing and pending alerts.

rule_files:
  - ../rules/canary.yml
evaluation_interval: 1m

tests:
  - name: healthy traffic causes no alert
    interval: 1m
    input_series:
      - series: canary_availability_deliveries_total{fleet="f",shard="s",receiver_region="b",result="arrived"}
        values: 0+60x125
      - series: canary_availability_deliveries_total{fleet="f",shard="s",receiver_region="b",result="failed"}
        values: 0x125
      - series: canary_incidents_open{fleet="f",shard="s",kind="undelivered"}
        values: 0x125
    promql_expr_test:
      - expr: fleet_shard:canary_reach:ratio_rate3d
        eval_time: 2h
        exp_samples: [{labels: 'fleet_shard:canary_reach:ratio_rate3d{fleet="f", shard="s"}', value: 1}]
      - expr: fleet:canary_loss:ratio_rate5m
        eval_time: 2h
        exp_samples: [{labels: 'fleet:canary_loss:ratio_rate5m{fleet="f"}', value: 0}]
      - expr: ALERTS{alertname!="CanaryAbsent"}
        eval_time: 10m
      - expr: ALERTS{alertname!="CanaryAbsent"}
        eval_time: 2h

  - name: a loss of two percent pages within the hour, all regions counted together, and the alert ends soon after the loss
    interval: 1m
    input_series:
      - series: canary_availability_deliveries_total{fleet="f",shard="s",receiver_region="b",result="arrived"}
        values: 0+600x120 72588+588x70 113760+600x120
      - series: canary_availability_deliveries_total{fleet="f",shard="s",receiver_region="b",result="failed"}
        values: 0x120 4+4x70 284x120
      - series: canary_availability_deliveries_total{fleet="f",shard="s",receiver_region="c",result="failed"}
        values: 0x120 8+8x70 568x120
    promql_expr_test:
      - expr: ALERTS{alertname="CanaryBudgetBurn"}
        eval_time: 2h
      - expr: ALERTS{alertname="CanaryBudgetBurn", window="1h"}
        eval_time: 3h5m
        exp_samples:
          - labels: ALERTS{alertname="CanaryBudgetBurn", alertstate="firing", fleet="f", severity="page", shard="s", window="1h"}
            value: 1
      - expr: ALERTS{alertname="CanaryBudgetBurn", window="1h"}
        eval_time: 3h17m
      - expr: ALERTS{alertname="CanaryBudgetBurn", window="6h"}
        eval_time: 2h40m
      - expr: ALERTS{alertname="CanaryBudgetBurn", window="6h"}
        eval_time: 3h5m
        exp_samples:
          - labels: ALERTS{alertname="CanaryBudgetBurn", alertstate="firing", fleet="f", severity="page", shard="s", window="6h"}
            value: 1

  - name: the budget alert does not page during an incident that the detector has paged for, nor right after it
    interval: 1m
    input_series:
      - series: canary_availability_deliveries_total{fleet="f",shard="paged",receiver_region="b",result="arrived"}
        values: 0+600x120 72200+200x20 76200+600x60
      - series: canary_availability_deliveries_total{fleet="f",shard="paged",receiver_region="b",result="failed"}
        values: 0x120 400+400x20 8800x60
      - series: canary_incidents_open{fleet="f",shard="paged",kind="undelivered",instance="i"}
        values: 0x120 1x20 0x60
      - series: canary_incidents_open{fleet="f",shard="other",kind="undelivered",instance="i"}
        values: 0x120 1x20 0x60
      - series: canary_availability_deliveries_total{fleet="f",shard="not paged",receiver_region="b",result="arrived"}
        values: 0+600x120 72200+200x20 76200+600x60
      - series: canary_availability_deliveries_total{fleet="f",shard="not paged",receiver_region="b",result="failed"}
        values: 0x120 400+400x20 8800x60
    promql_expr_test:
      - {expr: 'ALERTS{alertname="CanaryBudgetBurn", severity="page", shard="paged"}', eval_time: 135m}
      - {expr: 'ALERTS{alertname="CanaryBudgetBurn", severity="page", shard="paged"}', eval_time: 144m}
      - {expr: 'ALERTS{alertname="CanaryBudgetBurn", severity="page", shard="paged"}', eval_time: 148m}
      - {expr: 'ALERTS{alertname="CanaryBudgetBurn", severity="page", shard="paged"}', eval_time: 170m}
      - expr: count by (shard) (ALERTS{alertname="CanaryBudgetBurn", severity="page", alertstate="firing"})
        eval_time: 144m
        exp_samples: [{labels: '{shard="not paged"}', value: 2}]

  - name: during maintenance of a shard nobody is paged, and an incident that outlasts it pages at its end
    interval: 1m
    input_series:
      - series: canary_maintenance{fleet="f",shard="s",instance="told"}
        values: 0x9 1x19 0x20
      - series: canary_maintenance{fleet="f",shard="s",instance="not told"}
        values: 0x50
      - series: canary_maintenance{fleet="f",shard="other",instance="told"}
        values: 0x50
      - series: canary_incidents_open{fleet="f",shard="s",kind="lost",instance="told"}
        values: 0x14 1x25 0x10
      - series: canary_incidents_open{fleet="f",shard="s",kind="late",instance="not told"}
        values: 0x14 1x18 0x17
      - series: canary_recovering{fleet="f",shard="s",instance="not told"}
        values: 0x30 1x2 0x17
      - series: canary_incidents_open{fleet="f",shard="s",kind="rejected",instance="told"}
        values: 0x4 1x20 0x26
      - series: canary_incidents_open{fleet="f",shard="other",kind="lost",instance="told"}
        values: 0x14 1x5 0x30
    promql_expr_test:
      - expr: count by (shard, kind) (ALERTS{alertname="CanaryPage", alertstate="firing"})
        eval_time: 18m
        exp_samples:
          - {labels: '{shard="other", kind="lost"}', value: 1}
          - {labels: '{shard="s", kind="rejected"}', value: 1}  # it had paged before the maintenance
      - expr: count by (shard, kind) (ALERTS{alertname="CanaryPage", alertstate="firing"})
        eval_time: 29m
      - expr: count by (shard, kind) (ALERTS{alertname="CanaryPage", alertstate="firing"})
        eval_time: 31m
        exp_samples: [{labels: '{shard="s", kind="lost"}', value: 1}]

  - name: the budget alert does not page for losses during maintenance, nor right after it
    interval: 1m
    input_series:
      - series: canary_availability_deliveries_total{fleet="f",shard="s",receiver_region="b",result="arrived"}
        values: 0+600x120 72200+200x20 76200+600x60
      - series: canary_availability_deliveries_total{fleet="f",shard="s",receiver_region="b",result="failed"}
        values: 0x120 400+400x20 8800x60
      - series: canary_maintenance{fleet="f",shard="s",instance="i"}
        values: 0x120 1x20 0x60
    promql_expr_test:
      - {expr: 'ALERTS{alertname="CanaryBudgetBurn", severity="page"}', eval_time: 135m}
      - {expr: 'ALERTS{alertname="CanaryBudgetBurn", severity="page"}', eval_time: 148m}
      - {expr: 'ALERTS{alertname="CanaryBudgetBurn", severity="page"}', eval_time: 170m}

  - name: a slow loss is a ticket, not a page
    interval: 1m
    input_series:
      - series: canary_runbook_info{fleet="f",url="https://wiki.example.com/{kind}"}
        values: 1x125
      - series: canary_availability_deliveries_total{fleet="f",shard="three and a half in a thousand",receiver_region="b",result="arrived"}
        values: 0+9965x125
      - series: canary_availability_deliveries_total{fleet="f",shard="three and a half in a thousand",receiver_region="b",result="failed"}
        values: 0+35x125
      - series: canary_availability_deliveries_total{fleet="f",shard="half of the budget",receiver_region="b",result="arrived"}
        values: 0+9995x125
      - series: canary_availability_deliveries_total{fleet="f",shard="half of the budget",receiver_region="b",result="failed"}
        values: 0+5x125
    alert_rule_test:
      - alertname: CanaryBudgetBurn
        eval_time: 2h
        exp_alerts:
          - exp_labels: {fleet: f, shard: three and a half in a thousand, severity: ticket, window: 1d}
            exp_annotations:
              summary: "three and a half in a thousand: 0.35% of deliveries failed in the last day"
              description: >-
                Messages on shard three and a half in a thousand do not reach clients in time, 3 times as often as the objective of 99.9 % allows.
                At this rate the error budget of 30 days is used up in ten days. The dashboard shows where.
              runbook_url: https://wiki.example.com/budget-burn
          - exp_labels: {fleet: f, shard: three and a half in a thousand, severity: ticket, window: 3d}
            exp_annotations:
              summary: "three and a half in a thousand: 0.35% of deliveries failed in the last three days"
              description: >-
                Messages on shard three and a half in a thousand do not reach clients in time, more often than the objective of 99.9 % allows.
                At this rate the error budget of 30 days is used up in thirty days. The dashboard shows where.
              runbook_url: https://wiki.example.com/budget-burn

  - name: on a shard with little traffic one lost message causes no alert, but the loss of all messages does
    interval: 1m
    input_series:
      - series: canary_availability_deliveries_total{fleet="f",shard="one lost",receiver_region="b",result="arrived"}
        values: 0+1x60 60+1x60
      - series: canary_availability_deliveries_total{fleet="f",shard="one lost",receiver_region="b",result="failed"}
        values: 0x60 1x60
      - series: canary_availability_deliveries_total{fleet="f",shard="all lost",receiver_region="b",result="arrived"}
        values: 0+1x60 60x60
      - series: canary_availability_deliveries_total{fleet="f",shard="all lost",receiver_region="b",result="failed"}
        values: 0x60 1+1x60
    promql_expr_test:
      - expr: fleet_shard:canary_loss:ratio_rate1h{shard="one lost"} > bool 0.0144
        eval_time: 65m
        exp_samples: [{labels: '{fleet="f", shard="one lost"}', value: 1}]
      - expr: ALERTS{shard="one lost"}
        eval_time: 65m
      - expr: ALERTS{shard="one lost"}
        eval_time: 2h
      - expr: ALERTS{shard="all lost", window="1h"}
        eval_time: 75m
        exp_samples:
          - labels: ALERTS{alertname="CanaryBudgetBurn", alertstate="firing", fleet="f", severity="page", shard="all lost", window="1h"}
            value: 1

  - name: a counter that restarts from zero with its agent is not a loss
    interval: 1m
    input_series:
      - series: canary_availability_deliveries_total{fleet="f",shard="s",receiver_region="b",result="arrived"}
        values: 100000+60x60 0+60x60
      - series: canary_availability_deliveries_total{fleet="f",shard="s",receiver_region="b",result="failed"}
        values: 5000x60 0x60
    promql_expr_test:
      - expr: fleet_shard:canary_loss:ratio_rate1h
        eval_time: 65m
        exp_samples: [{labels: 'fleet_shard:canary_loss:ratio_rate1h{fleet="f", shard="s"}', value: 0}]
      - expr: ALERTS{alertname="CanaryBudgetBurn"}
        eval_time: 65m

  - name: a dead shard uses up the budget although no sent message failed, and what was not watched or not due does not count
    interval: 1m
    input_series:
      - series: canary_deliveries_total{fleet="f",shard="s",receiver="b",verdict="delivered"}
        values: 0+60x20
      - series: canary_availability_deliveries_total{fleet="f",shard="s",result="arrived"}
        values: 0+60x20
      - series: canary_availability_deliveries_total{fleet="f",shard="s",result="failed"}
        values: 0+180x20
      - series: canary_availability_deliveries_total{fleet="f",shard="s",result="unwatched"}
        values: 0+600x20
      - series: canary_availability_deliveries_total{fleet="f",shard="s",result="replaced"}
        values: 0+600x20
    promql_expr_test:
      - expr: fleet_shard:canary_loss:ratio_rate5m
        eval_time: 20m
        exp_samples: [{labels: 'fleet_shard:canary_loss:ratio_rate5m{fleet="f", shard="s"}', value: 0.75}]

  - name: one incident detected in two regions causes one page, which continues during a failed scrape
    interval: 1m
    input_series:
      - series: canary_runbook_info{fleet="f",url="https://wiki.example.com/{kind}"}
        values: 1x47
      - series: canary_incident_share_ratio{fleet="f",shard="s",function="text",kind="undelivered",failure="messages do not arrive live",nodes="n2",builds="v2"}
        values: 0.22x20
      - series: canary_incidents_open{fleet="f",shard="s",kind="undelivered",instance="us-east"}
        values: 0x10 1x10 stale 1x5 0x20
      - series: canary_incidents_open{fleet="f",shard="s",kind="undelivered",instance="singapore"}
        values: 0x11 1x9 stale 1x5 0x20
      - series: canary_incidents_open{fleet="f",shard="s",kind="lost",instance="singapore"}
        values: 0x47
    alert_rule_test:
      - {alertname: CanaryPage, eval_time: 10m}
      - alertname: CanaryPage
        eval_time: 12m
        exp_alerts:
          - exp_labels: {fleet: f, shard: s, kind: undelivered, severity: page}
            exp_annotations:
              summary: "s: messages do not arrive live in 22% of the tests, at n2, build v2"
              description: >-
                The test clients have proved a failure of the kind undelivered on shard s. To see where, since when, and
                which traces show it, run `canary incidents --open` on the machine of an agent.
              runbook_url: https://wiki.example.com/undelivered
      - {alertname: CanaryPage, eval_time: 40m}
    promql_expr_test:
      - expr: ALERTS{alertname="CanaryPage", alertstate="firing"}
        eval_time: 22m
        exp_samples:
          - labels: ALERTS{alertname="CanaryPage", alertstate="firing", fleet="f", kind="undelivered", severity="page", shard="s"}
            value: 1

  - name: a session that is renewed causes no ticket, a session that stays away does
    interval: 1m
    input_series:
      - series: canary_sessions{fleet="f",shard="s",region="renews",state="detached",instance="i"}
        values: 0 0 1 0 0 1 0 0 1 0 0 1 0
      - series: canary_sessions{fleet="f",shard="s",region="gone",state="detached",instance="i"}
        values: 0 0 2 2 2 2 2 2 2 2 2 2 2
    promql_expr_test:
      - expr: ALERTS{alertname="CanarySessionsDetached", alertstate="firing"}
        eval_time: 6m
      - expr: ALERTS{alertname="CanarySessionsDetached", alertstate="firing"}
        eval_time: 8m
        exp_samples:
          - labels: ALERTS{alertname="CanarySessionsDetached", alertstate="firing", fleet="f", region="gone", severity="ticket", shard="s"}
            value: 1

  - name: a slowdown that only makes a ticket does not page, and waits for the end of maintenance
    interval: 1m
    input_series:
      - series: canary_slow_tickets{fleet="f",shard="s"}
        values: 1x10
      - series: canary_maintenance{fleet="f",shard="s"}
        values: 1x3 0x6
    promql_expr_test:
      - expr: ALERTS{shard="s"}
        eval_time: 3m
      - expr: ALERTS{shard="s"}
        eval_time: 8m
        exp_samples:
          - labels: ALERTS{alertname="CanarySlow", alertstate="firing", fleet="f", severity="ticket", shard="s"}
            value: 1
