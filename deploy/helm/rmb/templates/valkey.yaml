{{- if include "rmb.hasValkey" . }}
{{- $password := include "rmb.valkeyPassword" . }}
{{- $name := printf "%s-valkey" (include "rmb.name" .) }}
{{- $part := dict "root" . "part" "valkey" }}
{{- include "rmb.checkSetName" $name }}
{{- $memory := include "rmb.text" .Values.valkey.maxMemory }}
{{- if not (regexMatch `^(?i)\d+[kmg]?b?$` $memory) }}
{{- fail "valkey.maxMemory: expected a whole number in Valkey's units, such as 1gb or 512mb" }}
{{- end }}
{{- with include "rmb.generatedSecret" . }}
{{- $stored := dig "data" "password" "" (lookup "v1" "Secret" $.Release.Namespace .) }}
# A tool that renders the chart without the cluster draws a new password each time. Kubernetes rejects that change.
apiVersion: v1
kind: Secret
metadata:
  name: {{ . }}
  labels: {{- include "rmb.labels" $part | nindent 4 }}
immutable: true
data:
  password: {{ $stored | default (randAlphaNum 32 | b64enc) | quote }}
---
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "rmb.labels" $part | nindent 4 }}
spec:
  replicas: 1
  serviceName: {{ $name }}
  {{- include "rmb.podManagement" .Values.valkey | nindent 2 }}
  selector:
    matchLabels: {{- include "rmb.selector" $part | nindent 6 }}
  template:
    metadata:
      labels: {{- include "rmb.podLabels" $part | nindent 8 }}
      {{- with .Values.valkey.podAnnotations }}
      annotations: {{- include "rmb.annotations" (list .) | nindent 8 }}
      {{- end }}
    spec:
      {{- include "rmb.pod" $part | nindent 6 }}
      containers:
        - name: valkey
          image: {{ .Values.valkey.image }}
          # A power cut can leave zero bytes at the end of the newest file, and Valkey does not start with them. Every
          # command ends with a line break, so the last line is then part of no complete one.
          command:
            - sh
            - -c
            - |
              trim() {
                manifest=/data/appendonlydir/appendonly.aof.manifest
                [ -f $manifest ] || return
                file=/data/appendonlydir/$(sed -n 's/^file \([^ ]*\) .* type i.*/\1/p' $manifest | tail -n 1)
                [ "$(tail -c 1 "$file" | od -An -tx1)" = " 00" ] &&
                  size=$(wc -c < "$file") && torn=$(tail -n 1 "$file" | wc -c) &&
                  truncate -s $((size - torn)) "$file" &&
                  echo "$file ended in zero bytes, as after a power cut; its last $torn bytes were removed"
              }
              trim
              {{- if $password }}
              {{- /* In the relay's URL, % would start an escape. Standard input keeps the password out of the process list. */}}
              case $REDISCLI_AUTH in ""|*%*)
                echo "valkey.passwordSecret: use a password that is not empty and has no %" >&2
                exit 2
              esac
              bytes=$(printf %s "$REDISCLI_AUTH" | od -An -v -tx1) || exit
              exec valkey-server - "$@" <<END
              requirepass "$(printf '\\x%s' $bytes)"
              END
              {{- else }}
              exec valkey-server "$@"
              {{- end }}
            - valkey
          args:
            - --dir
            - /data
            - --appendonly
            - "yes"
            - --save
            - ""
            - --maxmemory
            - {{ $memory | quote }}
            - --maxmemory-policy
            - noeviction
            - --protected-mode
            - "no"
            {{- range .Values.valkey.args }}
            {{- /* YAML reads Valkey's yes and no as booleans. */}}
            - {{ if kindIs "bool" . }}{{ ternary "yes" "no" . | quote }}{{ else }}{{ include "rmb.text" . | quote }}{{ end }}
            {{- end }}
          {{- with $password }}
          env: [{{ . }}]
          {{- end }}
          ports: [{name: redis, containerPort: 6379}]
          readinessProbe:
            exec: {command: [valkey-cli, -e, ping]}  # -e: fails while it reads its data
            timeoutSeconds: 5
          resources: {{- toYaml .Values.valkey.resources | nindent 12 }}
          {{- include "rmb.container" $part | nindent 10 }}
          volumeMounts: [{name: data, mountPath: /data}]
  volumeClaimTemplates: {{- include "rmb.claim" .Values.valkey | nindent 4 }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: {{- include "rmb.labels" $part | nindent 4 }}
spec:
  selector: {{- include "rmb.selector" $part | nindent 4 }}
  ports: [{name: redis, port: 6379, targetPort: redis}]
---
# Only relays reach Valkey, if the cluster's network plugin enforces policies.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $name }}
  labels: {{- include "rmb.labels" $part | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "rmb.selector" $part | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels: {{- include "rmb.selector" (dict "root" . "part" "relay") | nindent 14 }}
      ports: [{port: redis}]
{{- end }}
