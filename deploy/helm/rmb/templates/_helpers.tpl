{{- define "rmb.name" -}}
{{- if contains .Chart.Name .Release.Name }}{{ .Release.Name | trunc 50 | trimSuffix "-" }}{{ else }}{{ printf "%s-%s" .Release.Name .Chart.Name | trunc 50 | trimSuffix "-" }}{{ end }}
{{- end }}

{{- /* Labels of a part: (dict "root" $ "part" "relay") */ -}}
{{- define "rmb.selector" -}}
app.kubernetes.io/name: {{ .root.Chart.Name }}
app.kubernetes.io/instance: {{ .root.Release.Name }}
app.kubernetes.io/component: {{ .part }}
{{- end }}

{{- define "rmb.labels" -}}
{{ include "rmb.selector" . }}
app.kubernetes.io/version: {{ .root.Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .root.Release.Service }}
{{- end }}

{{- define "rmb.image" -}}
{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}
{{- end }}

{{- define "rmb.relayUrl" -}}
ws://{{ include "rmb.name" . }}-relay:{{ .Values.relay.service.port }}
{{- end }}

{{- /* Pod settings of a part: (dict "root" $ "part" "relay") */ -}}
{{- define "rmb.pod" -}}
{{- with .root.Values.imagePullSecrets }}
imagePullSecrets: {{ toYaml . | nindent 2 }}
{{- end }}
{{- with (index .root.Values .part).serviceAccountName }}
serviceAccountName: {{ . | quote }}
{{- else }}
automountServiceAccountToken: false
{{- end }}
securityContext:
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
{{- end }}

{{- /* The user is set per container, so that added containers keep the user of their image. */ -}}
{{- define "rmb.container" -}}
securityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}

{{- /* Appends a list or map from the values, which may be empty, to the one in the template. */ -}}
{{- define "rmb.extra" -}}
{{- with . }}{{ toYaml . }}{{ end }}
{{- end }}

{{- define "rmb.envFrom" -}}
{{- with .envFrom }}envFrom: {{- toYaml . | nindent 2 }}{{ end }}
{{- end }}

{{- /* /healthz fails only for a process that hangs. Loading the store may take up to an hour. */ -}}
{{- define "rmb.liveness" -}}
startupProbe:
  httpGet: {path: /healthz, port: admin}
  periodSeconds: 5
  timeoutSeconds: 4
  failureThreshold: 720
livenessProbe:
  httpGet: {path: /healthz, port: admin}
  periodSeconds: 20
  timeoutSeconds: 8
  failureThreshold: 6
{{- end }}

{{- define "rmb.claim" -}}
- metadata: {name: data}
  spec:
    accessModes: [ReadWriteOnce]
    {{- with .storageClass }}
    storageClassName: {{ . }}
    {{- end }}
    resources: {requests: {storage: {{ .storage }}}}
{{- end }}
