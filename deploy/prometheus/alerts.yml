# Alerts for gateways, relays and bridges. List this file under `rule_files` in prometheus.yml.
groups:
  - name: rmb
    rules:
      - alert: RmbProblem
        expr: rmb_problems{severity!="warning"} > 0
        for: 2m
        annotations:
          summary: "{{ $labels.instance }} has the problem {{ $labels.code }}"
          description: The program's status command shows the cause and the remedy.
      # A stopped program exports no gauge.
      - alert: RmbDown
        expr: up{job=~"rmb.*"} == 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} does not respond to Prometheus"
