{{- if .Values.gateway.enabled }}
{{- $name := printf "%s-gateway" (include "rmb.name" .) }}
{{- $part := dict "root" . "part" "gateway" }}
{{- include "rmb.check" $part }}
{{- $secret := .Values.gateway.mnemonicSecret.name }}
{{- $invitation := .Values.gateway.invitationSecret | default dict }}
{{- $prepared := and $secret $invitation.name }}
{{- $external := (.Values.gateway.redisSecret | default dict).name }}
{{- $replicas := int (include "rmb.replicas" .Values.gateway) }}
{{- if not $external }}{{ include "rmb.checkSetName" $name }}{{ end }}
{{- if not (or $secret $invitation.name) }}
{{- fail "set gateway.invitationSecret.name to a secret with an invitation, or gateway.mnemonicSecret.name to one with an identity from rmb-peer keys new" }}
{{- end }}
{{- if and $external (not $secret) }}
{{- fail (printf "gateway.redisSecret needs gateway.mnemonicSecret.name: standbys share one identity, and have no volume. %s" (include "rmb.identityAdvice" .)) }}
{{- end }}
{{- include "rmb.checkSite" $part }}
{{- $args := .Values.gateway.args | default list | join " " }}
{{- if and (not $external) (or (gt $replicas 1) (regexMatch `(^| )--standby( |$)` $args)) }}
{{- fail "gateway.replicas above 1 and --standby need gateway.redisSecret.name: standbys share one Redis" }}
{{- end }}
{{- if and $external (regexMatch `(^| )--redis([ =]|$)` $args) }}
{{- fail "gateway.args has --redis, which would override gateway.redisSecret: remove one of them" }}
{{- end }}
{{- /* The kubelet creates a subPath with the volume's group and mode, which all containers of the pod share. */}}
{{- $files := list }}
{{- if and .Values.gateway.containers (not $external) (not (regexMatch `(^| )--files([ =]|$)` $args)) }}
{{- $files = list (dict "name" "data" "mountPath" "/run/rmb-files" "subPath" "files") }}
{{- end }}
{{- $memory := include "rmb.text" (.Values.gateway.maxMemory | default "") }}
{{- if not (regexMatch `^(?i)(\d+([kmg]i?)?b?)?$` $memory) }}
{{- fail "gateway.maxMemory: expected a size such as 512MiB or 2GiB" }}
{{- end }}
apiVersion: apps/v1
kind: {{ if $external }}Deployment{{ else }}StatefulSet{{ end }}
metadata:
  name: {{ $name }}
  labels: {{- include "rmb.labels" $part | nindent 4 }}
spec:
  replicas: {{ $replicas }}
  {{- if $external }}
  # A new pod is ready as a standby before an old one stops and releases the lease.
  strategy: {type: RollingUpdate, rollingUpdate: {maxSurge: 1, maxUnavailable: 0}}
  {{- else }}
  serviceName: {{ $name }}
  {{- include "rmb.podManagement" .Values.gateway | nindent 2 }}
  {{- end }}
  selector:
    matchLabels: {{- include "rmb.selector" $part | nindent 6 }}
  template:
    metadata:
      labels: {{- include "rmb.podLabels" $part | nindent 8 }}
      annotations:
        {{- $scrape := dict "prometheus.io/scrape" "true" "prometheus.io/port" "9090" }}
        {{- include "rmb.annotations" (list $scrape .Values.gateway.podAnnotations) | nindent 8 }}
    spec:
      {{- include "rmb.pod" (merge (dict "spread" $external) $part) | nindent 6 }}
      {{- if $prepared }}
      {{- include "rmb.prepareSite" $part | nindent 6 }}
      {{- end }}
      containers:
        - name: gateway
          image: {{ include "rmb.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          {{- if .Values.gateway.paused }}
          command: [sh, -c, "trap exit TERM; sleep infinity & wait"]
          {{- else }}
          command: [rmb-peer]
          args:
            {{- if $external }}
            - --standby
            {{- include "rmb.redisReplicas" .Values.gateway | nindent 12 }}
            {{- else }}
            - --redis
            - embedded:6379
            {{- with $memory }}
            - --redis-bytes-max
            - {{ . | quote }}
            {{- end }}
            {{- end }}
            {{- if $files }}
            - --files
            - /run/rmb-files
            {{- end }}
            - --data
            - /data/store
            {{- if not $invitation.name }}
            - --relay
            - {{ .Values.gateway.relay | default (include "rmb.relayUrl" .) | quote }}
            {{- end }}
            - --http
            - "[::]:9090"
            - --log-format
            - json
            {{- range .Values.gateway.args }}
            - {{ include "rmb.text" . | quote }}
            {{- end }}
          {{- include "rmb.liveness" . | nindent 10 }}
          readinessProbe:
            httpGet: {path: /readyz, port: admin}
            periodSeconds: 10
            timeoutSeconds: 8
          {{- end }}
          env:
            {{- if $prepared }}
            - {name: RMB_CONFIG, value: /run/rmb-site/site}
            {{- else if $secret }}
            - name: RMB_MNEMONIC
              valueFrom: {secretKeyRef: {name: {{ $secret }}, key: {{ .Values.gateway.mnemonicSecret.key }}}}
            {{- else }}
            - {name: RMB_CONFIG, value: /data/site}
            - name: RMB_INVITATION
              valueFrom: {secretKeyRef: {{ include "rmb.invitation" $invitation }}}
            {{- end }}
            {{- include "rmb.redisVariable" .Values.gateway | nindent 12 }}
            {{- include "rmb.extra" .Values.gateway.env | nindent 12 }}
          {{- include "rmb.envFrom" .Values.gateway | nindent 10 }}
          ports: [{name: admin, containerPort: 9090}]
          resources: {{- toYaml .Values.gateway.resources | nindent 12 }}
          {{- include "rmb.container" $part | nindent 10 }}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: tmp, mountPath: /tmp}
            {{- if $prepared }}
            - {name: rmb-site, mountPath: /run/rmb-site}
            {{- end }}
            {{- include "rmb.extra" $files | nindent 12 }}
            {{- include "rmb.extra" .Values.gateway.volumeMounts | nindent 12 }}
        {{- if and .Values.gateway.containers (not .Values.gateway.paused) }}
        {{- range $own := deepCopy .Values.gateway.containers }}
        {{- if $files }}{{ $_ := set $own "volumeMounts" (concat ($own.volumeMounts | default list) $files) }}{{ end }}
        {{- toYaml (list $own) | nindent 8 }}
        {{- end }}
        {{- end }}
      volumes:
        - {name: tmp, emptyDir: {}}
        {{- if $external }}
        - {name: data, emptyDir: {}}
        {{- end }}
        {{- if $prepared }}
        {{- include "rmb.siteVolumes" .Values.gateway | nindent 8 }}
        {{- end }}
        {{- include "rmb.extra" .Values.gateway.volumes | nindent 8 }}
  {{- if not $external }}
  volumeClaimTemplates: {{- include "rmb.claim" .Values.gateway | nindent 4 }}
  {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: {{- include "rmb.labels" $part | nindent 4 }}
spec:
  clusterIP: None
  selector: {{- include "rmb.selector" $part | nindent 4 }}
  ports: [{name: admin, port: 9090, targetPort: admin}]
{{- include "rmb.budget" $part }}
{{- end }}
