{{- define "rmb.name" -}}
{{- if contains .Chart.Name .Release.Name }}{{ .Release.Name | trunc 50 | trimSuffix "-" }}{{ else }}{{ printf "%s-%s" .Release.Name .Chart.Name | trunc 50 | trimSuffix "-" }}{{ end }}
{{- end }}

{{- /* Labels of a part: (dict "root" $ "part" "relay") */ -}}
{{- define "rmb.selector" -}}
app.kubernetes.io/name: {{ .root.Chart.Name }}
app.kubernetes.io/instance: {{ .root.Release.Name | quote }}
app.kubernetes.io/component: {{ .part }}
{{- end }}

{{- define "rmb.labels" -}}
{{ include "rmb.selector" . }}
app.kubernetes.io/version: {{ .root.Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .root.Release.Service }}
{{- end }}

{{- define "rmb.image" -}}
{{ .Values.image.repository }}:{{ include "rmb.text" (.Values.image.tag | default .Chart.AppVersion) }}
{{- end }}

{{- /* A value as text. Helm reads a number in a file as a float, and would print 1234567 as 1.234567e+06. */ -}}
{{- define "rmb.text" -}}
{{ if kindIs "float64" . }}{{ toJson . }}{{ else }}{{ . }}{{ end }}
{{- end }}

{{- /* Annotations or labels, which must be text, from a list of maps. A later map overrides an earlier one. */ -}}
{{- define "rmb.annotations" -}}
{{- $all := dict }}
{{- range . }}{{ range $key, $value := . }}
{{- $_ := set $all $key (ternary "" (include "rmb.text" $value) (kindIs "invalid" $value)) }}
{{- end }}{{ end }}
{{- toYaml $all }}
{{- end }}

{{- /* Fails for a StatefulSet's name that is too long for the label controller-revision-hash of its pods. */ -}}
{{- define "rmb.checkSetName" -}}
{{- if gt (len .) 52 }}
{{- fail (printf "Kubernetes creates no pods for the StatefulSet %s, whose name has over 52 characters: use a release name of at most 40 characters" .) }}
{{- end }}
{{- end }}

{{- /* Fails for a name that a Service cannot have. Kubernetes allows a leading digit from 1.36 on, and before with a feature gate. */ -}}
{{- define "rmb.checkServiceName" -}}
{{- $name := include "rmb.name" . }}
{{- $needsLetter := and .Release.IsInstall (semverCompare "<1.36.0-0" .Capabilities.KubeVersion.Version) }}
{{- if or (contains "." $name) (and $needsLetter (regexMatch `^\d` $name)) }}
{{- fail (printf "the name of a Service cannot start with %s: use a release name that starts with a letter and has no dot" $name) }}
{{- end }}
{{- end }}

{{- define "rmb.relayUrl" -}}
ws://{{ include "rmb.name" . }}-relay:{{ .Values.relay.service.port }}
{{- end }}

{{- define "rmb.hasValkey" -}}
{{- if .Values.relay.enabled }}{{ range list "relay" "valkey" }}{{ include "rmb.checkKinds" (dict "root" $ "part" .) }}{{ end }}{{ end -}}
{{ if and .Values.relay.enabled .Values.valkey.enabled (not .Values.relay.redisSecret.name) }}true{{ end }}
{{- end }}

{{- /* The name of the secret with Valkey's generated password; nothing if the values say how clients log in. */ -}}
{{- define "rmb.generatedSecret" -}}
{{- $inArgs := regexMatch `(^| )--(requirepass|aclfile|user) ` (.Values.valkey.args | default list | join " ") }}
{{- if and (include "rmb.hasValkey" .) (not (.Values.valkey.passwordSecret | default dict).name) (not $inArgs) -}}
{{ include "rmb.name" . }}-valkey-password
{{- end }}
{{- end }}

{{- /* The variable with Valkey's password, under the name that valkey-cli reads; nothing if it has no password. */ -}}
{{- define "rmb.valkeyPassword" -}}
{{- $secret := .Values.valkey.passwordSecret | default dict }}
{{- with include "rmb.generatedSecret" . }}{{ $secret = dict "name" . }}{{ end }}
{{- if $secret.name -}}
{name: REDISCLI_AUTH, valueFrom: {secretKeyRef: {name: {{ $secret.name | quote }}, key: {{ $secret.key | default "password" | quote }}}}}
{{- end }}
{{- end }}

{{- /* The id of the user and group; nothing if the cluster assigns them. */ -}}
{{- define "rmb.userId" -}}
{{- $id := ternary "10001" (include "rmb.text" .Values.userId) (kindIs "invalid" .Values.userId) }}
{{- if not (regexMatch `^(auto|[1-9]\d*)$` $id) }}
{{- fail "userId: expected a number above 0, or auto if the cluster assigns ids, as OpenShift does" }}
{{- end }}
{{- if ne $id "auto" }}{{ $id }}{{ end }}
{{- end }}

{{- /* The chart's labels override the user's, because selectors need them: (dict "root" $ "part" "relay") */ -}}
{{- define "rmb.podLabels" -}}
{{ include "rmb.annotations" (list (index .root.Values .part).podLabels (include "rmb.labels" . | fromYaml)) }}
{{- end }}

{{- /* A pod's settings, without containers and volumes: (dict "root" $ "part" "relay" "spread" true) */ -}}
{{- define "rmb.pod" -}}
{{- $overlay := (index .root.Values .part).podSpec | default dict }}
{{- range $key, $_ := pick $overlay "containers" "initContainers" "volumes" }}
{{- fail (printf "remove %s.podSpec.%s, which would replace those of the chart: use gateway.containers, or the value volumes" $.part $key) }}
{{- end }}
{{- mustMergeOverwrite (include "rmb.podDefaults" . | fromYaml) $overlay | toYaml }}
{{- end }}

{{- define "rmb.podDefaults" -}}
{{- with .root.Values.imagePullSecrets }}
imagePullSecrets: {{ toYaml . | nindent 2 }}
{{- end }}
{{- with (index .root.Values .part).serviceAccountName }}
serviceAccountName: {{ . | quote }}
{{- else }}
automountServiceAccountToken: false
{{- end }}
securityContext:
  {{- with include "rmb.userId" .root }}
  fsGroup: {{ . }}
  {{- end }}
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
terminationGracePeriodSeconds: 60
{{- if and (eq .part "bridge") .root.Values.bridge.hostNetwork }}
hostNetwork: true
dnsPolicy: ClusterFirstWithHostNet
{{- end }}
{{- if .spread }}
topologySpreadConstraints:
  - maxSkew: 1
    topologyKey: kubernetes.io/hostname
    whenUnsatisfiable: ScheduleAnyway
    labelSelector:
      matchLabels: {{- include "rmb.selector" . | nindent 8 }}
{{- end }}
{{- end }}

{{- /* The user is set per container, so that added containers keep the user of their image: (dict "root" $ "part" "relay") */ -}}
{{- define "rmb.container" -}}
{{- $overlay := (index .root.Values .part).containerSecurityContext | default dict -}}
securityContext: {{- mustMergeOverwrite (include "rmb.containerDefaults" .root | fromYaml) $overlay | toYaml | nindent 2 }}
{{- end }}

{{- define "rmb.containerDefaults" -}}
runAsNonRoot: true
{{- with include "rmb.userId" . }}
runAsUser: {{ . }}
runAsGroup: {{ . }}
{{- end }}
allowPrivilegeEscalation: false
readOnlyRootFilesystem: true
capabilities: {drop: [ALL]}
{{- end }}

{{- /* Parallel cannot be the default, because Kubernetes rejects a change of this field. */ -}}
{{- define "rmb.podManagement" -}}
{{- with .podManagementPolicy }}podManagementPolicy: {{ . }}{{ end }}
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

{{- /*
Fails for an unusable name, or if the values for replicas and Redis of a part do not go together: (dict "root" $ "part" "relay")
`helm upgrade --reuse-values` lacks values that the installed chart did not have, so all of them may be missing.
*/ -}}
{{- define "rmb.check" -}}
{{- include "rmb.checkServiceName" .root }}
{{- include "rmb.checkKinds" . }}
{{- $values := index .root.Values .part }}
{{- $secret := ($values.redisSecret | default dict).name }}
{{- range $name := list "replicas" "redisReplicas" }}
{{- if and (hasKey $values $name) (not (regexMatch `^\d+$` (toString (get $values $name)))) }}
{{- fail (printf "%s.%s: expected a whole number, 0 or more" $.part $name) }}
{{- end }}
{{- end }}
{{- if and (int $values.redisReplicas) (eq .part "bridge") }}
{{- fail "bridge.redisReplicas: remove it, because a bridge recovers lost positions from its target streams" }}
{{- end }}
{{- if and (int $values.redisReplicas) (not $secret) }}
{{- fail (printf "%s.redisReplicas needs %s.redisSecret.name: the chart's own Redis has no replicas" .part .part) }}
{{- end }}
{{- end }}

{{- /* The number of pods, from the values of a gateway or bridge. */ -}}
{{- define "rmb.replicas" -}}
{{ if hasKey . "replicas" }}{{ int .replicas }}{{ else }}1{{ end }}
{{- end }}

{{- define "rmb.redisReplicas" -}}
{{- with int .redisReplicas -}}
- --redis-replicas
- {{ . | quote }}
{{- end }}
{{- end }}

{{- /* The URL is a variable and not a flag, because it may hold a password. */ -}}
{{- define "rmb.redisVariable" -}}
{{- with .redisSecret }}{{ if .name -}}
- name: RMB_REDIS
  valueFrom: {secretKeyRef: {name: {{ .name | quote }}, key: {{ .key | default "url" | quote }}}}
{{- end }}{{ end }}
{{- end }}

{{- /* Lets a drain evict one pod of a part at a time. A single pod gets no budget: (dict "root" $ "part" "relay") */ -}}
{{- define "rmb.budget" -}}
{{- if gt (int (index .root.Values .part).replicas) 1 }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "rmb.name" .root }}-{{ .part }}
  labels: {{- include "rmb.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "rmb.selector" . | nindent 6 }}
{{- end }}
{{- end }}
