{{- /* The keys of values.yaml, which a template cannot read. `global` and `enabled` come from a parent chart. */ -}}
{{- define "rmb.knownKeys" -}}
{{- $pod := "enabled args resources podLabels podAnnotations podSpec containerSecurityContext serviceAccountName" }}
{{- $program := "replicas redisSecret env envFrom volumes volumeMounts" }}
{{- $set := "storage storageClass podManagementPolicy" }}
{{- $site := "invitationSecret mnemonicSecret relay" }}
"": global enabled strict image imagePullSecrets userId clusterDomain relay valkey gateway bridge
image.: repository tag pullPolicy
relay.: {{ $pod }} {{ $program }} domain network joinSecret ownTls trustedProxies redisReplicas service keySecret ingress
relay.service.: type port nodePort externalTrafficPolicy annotations
relay.ingress.: enabled className tlsSecret annotations
valkey.: {{ $pod }} {{ $set }} image passwordSecret maxMemory
gateway.: {{ $pod }} {{ $program }} {{ $set }} {{ $site }} redisReplicas paused containers maxMemory
bridge.: {{ $pod }} {{ $program }} {{ $set }} {{ $site }} standby settings directPort hostNetwork
{{- end }}

{{- /* One line for each unknown key, and each switch in quotes: (dict "values" .Values "path" "" "known" KEYS) */ -}}
{{- define "rmb.keyMistakes" -}}
{{- $keys := ternary "name key" (get .known .path) (hasSuffix "Secret." .path) }}
{{- if and $keys (eq (kindOf .values) "map") }}
{{- range $key, $value := .values }}
{{- if has $key (splitList " " $keys) }}
{{- if and (has $key (list "strict" "enabled" "paused" "standby" "hostNetwork")) (kindIs "string" $value) $value }}
{{ $.path }}{{ $key }} is text, which always counts as true: write true or false without quotes.
{{- end }}
{{- include "rmb.keyMistakes" (dict "values" $value "path" (printf "%s%s." $.path $key) "known" $.known) }}
{{- else if or (contains ":" $key) (not (kindIs "invalid" $value)) }}
{{ $.path }}{{ $key }} is not a value of this chart: correct or remove it (see helm show values).
{{- end }}
{{- end }}
{{- end }}
{{- end }}

{{- /* Fails if a secret or the flags of a part are text. The error leaves the text out, because it may be a password: (dict "root" $ "part" "relay") */ -}}
{{- define "rmb.checkKinds" -}}
{{- $known := get (include "rmb.knownKeys" . | fromYaml) (print .part ".") | splitList " " }}
{{- range $key, $value := index .root.Values .part }}
{{- if and (hasSuffix "Secret" $key) (has $key $known) $value (not (kindIs "map" $value)) }}
{{- fail (printf "%s.%s has the keys name and key: set %[1]s.%[2]s.name to the name of a secret" $.part $key) }}
{{- else if and (eq $key "args") $value (kindIs "string" $value) }}
{{- fail (printf "%s.args: expected a list, such as [--flag, value]" $.part) }}
{{- end }}
{{- end }}
{{- end }}

{{- /* One line for each mistake that earlier releases accepted. They are errors with `strict`, and otherwise warnings. */ -}}
{{- define "rmb.mistakes" -}}
{{- include "rmb.keyMistakes" (dict "values" .Values "path" "" "known" (include "rmb.knownKeys" . | fromYaml)) }}
{{- if kindIs "float64" .Values.image.tag }}
image.tag was read as the number {{ toJson .Values.image.tag }}, which may differ from what you wrote: put it in quotes.
{{- end }}
{{- $relay := .Values.relay }}
{{- $args := $relay.args | default list | join " " }}
{{- if and $relay.enabled (include "rmb.inNetwork" .) (regexMatch `(^| )--admission[ =]open` $args) }}
with --admission=open, the network admits sites without an invitation: remove it from relay.args. If you want that, leave strict off.
{{- end }}
{{- if and $relay.enabled (eq (include "rmb.tls" .) "off") (kindIs "invalid" $relay.ownTls) (not $relay.ingress.enabled) }}
relay.trustedProxies turns the relay's own TLS off, so sites that pin its key cannot connect: set relay.ownTls to true to keep it, or to false if the proxy adds TLS.
{{- end }}
{{- end }}
