# Alerts for gateways, relays and bridges. List this file under `rule_files` in prometheus.yml.
# Send alerts with the label level="wake" to a pager, and those with level="look" to a mailbox.
groups:
  - name: rmb
    rules:
      - alert: RmbProblem
        expr: >-
          rmb_problems{severity!="warning"} > 0
          or rmb_problems{code=~"access_denies_all|certificate_expired|disk_exhausted|durable_failed|retries_ending"} > 0
        for: 2m
        labels: {level: wake}
        annotations:
          summary: "{{ $labels.instance }} has the problem {{ $labels.code }}{{ with $labels.subject }} ({{ . }}){{ end }}"
          description: The program's status command shows the cause and the remedy.
      - alert: RmbWarning
        expr: >-
          rmb_problems{severity="warning",
          code!~"access_denies_all|certificate_expired|disk_exhausted|durable_failed|retries_ending",
          code!~"partner_call_denied|publisher_absent|reader_absent"} > 0
        for: 1h
        labels: {level: look}
        annotations:
          summary: "{{ $labels.instance }} has the warning {{ $labels.code }}{{ with $labels.subject }} ({{ . }}){{ end }}"
          description: The program's status command shows the cause and the remedy.
      # A weekend or a partner's typo causes these.
      - alert: RmbLastingWarning
        expr: >-
          rmb_problems{code=~"partner_call_denied|publisher_absent|reader_absent"} > 0
          or max without (instance) (relay_site_problems{code="partner_call_denied"}) > 0
        for: 3d
        labels: {level: look}
        annotations:
          summary: "{{ or $labels.instance $labels.site }} has had the warning {{ $labels.code }}{{ with $labels.subject }} ({{ . }}){{ end }} for three days"
          description: The program's status command shows the cause and the remedy.
      # A stopped program exports no gauge. Give the target of a site that closes the label may_be_off="true".
      - alert: RmbDown
        expr: >-
          up{job=~"rmb.*", may_be_off!="true"} == 0
          unless on (job, replica_group) up{replica_group!=""} == 1
        for: 2m
        labels: {level: wake, severity: critical}
        annotations:
          summary: "{{ $labels.instance }} does not respond to Prometheus"
      # Give targets that replace each other, such as the relays of one network, the same label replica_group.
      - alert: RmbReplicaDown
        expr: max without (job) (up{job=~"rmb.*", may_be_off!="true", replica_group!=""} == 0)
        for: 1h
        labels: {level: look}
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.replica_group }} does not respond to Prometheus"
      - alert: RmbAway
        expr: up{job=~"rmb.*", may_be_off="true"} == 0
        for: 3d
        labels: {level: look}
        annotations:
          summary: "{{ $labels.instance }} has not responded to Prometheus for three days"
      # What the relays know of the sites. Scrape the relays of one network in one job, with the same labels.
      - alert: RmbSiteProblem
        expr: >-
          max without (instance) (relay_site_problems{severity!="warning"}
          or relay_site_problems{code=~"access_denies_all|certificate_expired|disk_exhausted|durable_failed|retries_ending"}) > 0
        for: 2m
        labels: {level: wake}
        annotations:
          summary: "{{ $labels.site }} has the problem {{ $labels.code }}"
          description: The program's status command shows the cause and the remedy.
      - alert: RmbSiteWarning
        expr: >-
          max without (instance) (relay_site_problems{severity="warning",
          code!~"access_denies_all|certificate_expired|disk_exhausted|durable_failed|retries_ending",
          code!~"partner_call_denied|publisher_absent|reader_absent"}) > 0
        for: 1h
        labels: {level: look}
        annotations:
          summary: "{{ $labels.site }} has the warning {{ $labels.code }}"
          description: The program's status command shows the cause and the remedy.
      - alert: RmbSiteAway
        expr: time() - max without (instance) (relay_site_last_contact_timestamp_seconds) > 3 * 86400
        for: 1h
        labels: {level: look}
        annotations:
          summary: "{{ $labels.site }} has had no contact with a relay for three days"
      - alert: RmbSitesOmitted
        expr: relay_sites_omitted > 0
        for: 1h
        labels: {level: look}
        annotations:
          summary: "{{ $labels.instance }} exports no series for {{ $value }} sites"
