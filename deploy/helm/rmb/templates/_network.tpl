{{- /* Named networks and invitations. `helm upgrade --reuse-values` lacks their values, so all of them may be missing. */ -}}

{{- define "rmb.domain" -}}
{{ .Values.relay.domain | default (printf "%s-relay.%s.svc.%s:%v" (include "rmb.name" .) .Release.Namespace (.Values.clusterDomain | default "cluster.local") .Values.relay.service.port) }}
{{- end }}

{{- /* This and the next two give "true" or nothing. */ -}}
{{- define "rmb.inNetwork" -}}
{{ if or .Values.relay.network (.Values.relay.joinSecret | default dict).name }}true{{ end }}
{{- end }}

{{- define "rmb.tlsInArgs" -}}
{{ if regexMatch `(^| )--tls(-cert)?([ =]|$)` (.Values.relay.args | default list | join " ") }}true{{ end }}
{{- end }}

{{- /* Whether a new relay would have TLS of its own. Only checks may use this: see rmb.tls. */ -}}
{{- define "rmb.ownTls" -}}
{{- $relay := .Values.relay }}
{{- if kindIs "bool" $relay.ownTls }}{{ if $relay.ownTls }}true{{ end }}
{{- else if not (or $relay.ingress.enabled $relay.trustedProxies (include "rmb.tlsInArgs" .)) }}{{ include "rmb.inNetwork" . }}
{{- end }}
{{- end }}

{{- /* The value of --tls. Without one, the relay keeps the mode that its sites use, which only its data can tell. */ -}}
{{- define "rmb.tls" -}}
{{- $relay := .Values.relay }}
{{- if $relay.ownTls }}own
{{- else if and (or (kindIs "bool" $relay.ownTls) $relay.ingress.enabled $relay.trustedProxies) (include "rmb.inNetwork" .) (not (include "rmb.tlsInArgs" .)) }}off
{{- end }}
{{- end }}

{{- /* Fails if the relay's values do not go together. */ -}}
{{- define "rmb.checkRelay" -}}
{{- $relay := .Values.relay }}
{{- $ownTls := include "rmb.ownTls" . }}
{{- if not (or (kindIs "invalid" $relay.ownTls) (kindIs "bool" $relay.ownTls)) }}
{{- fail "relay.ownTls: expected true or false" }}
{{- end }}
{{- if and $relay.network ($relay.joinSecret | default dict).name }}
{{- fail "set either relay.network, to create a network, or relay.joinSecret.name, to join one" }}
{{- end }}
{{- $inArgs := regexMatch `(^| )(--(network|network-key|join|join-file|admission|config|substrate)[ =]|-s |--registry[ =](http|ws|none))` ($relay.args | default list | join " ") }}
{{- if not (or (include "rmb.inNetwork" .) $inArgs (regexMatch `RMB_RELAY_(NETWORK|JOIN)` (toJson $relay.env))) }}
{{- fail "say who may use the relay: set relay.network to a name, to admit only invited sites, or relay.joinSecret.name, to join a network. To admit everybody, set relay.args to [--admission=open]" }}
{{- end }}
{{- if and $relay.network (not (regexMatch `^[a-z][a-z0-9-]{0,62}$` (toString $relay.network))) }}
{{- fail "relay.network: expected a name of lowercase letters, digits and hyphens that starts with a letter, such as acme" }}
{{- end }}
{{- if and $relay.service.nodePort (eq $relay.service.type "ClusterIP") }}
{{- fail "relay.service.nodePort needs relay.service.type NodePort or LoadBalancer" }}
{{- end }}
{{- if and $relay.ingress.enabled (not (regexMatch `^[^:]+$` ($relay.domain | default ""))) }}
{{- fail "relay.ingress needs relay.domain, a host name without a port" }}
{{- end }}
{{- if and $ownTls (or $relay.ingress.enabled (include "rmb.tlsInArgs" .)) }}
{{- fail "relay.ownTls excludes relay.ingress, and --tls or --tls-cert in relay.args, because sites would get another key than their invitation pins: remove one of them" }}
{{- end }}
{{- if and $ownTls (not (regexMatch `:\d+$` (include "rmb.domain" .))) (ne (int $relay.service.port) 443) }}
{{- fail "relay.domain: give HOST:PORT, where sites reach the relay's service, or \"\" for sites in this cluster only. Behind a proxy that adds TLS, set relay.ownTls to false" }}
{{- end }}
{{- end }}

{{- /* Fails if a gateway or bridge could not reach its relay: (dict "root" $ "part" "gateway") */ -}}
{{- define "rmb.checkSite" -}}
{{- $values := index .root.Values .part }}
{{- $relay := .root.Values.relay }}
{{- if ($values.invitationSecret | default dict).name }}
{{- if $values.relay }}
{{- fail (printf "remove %s.relay: the invitation of %s.invitationSecret names the relay" .part .part) }}
{{- end }}
{{- else if and $relay.enabled (not $values.relay) (or (include "rmb.ownTls" .root) ($relay.joinSecret | default dict).name) }}
{{- fail (printf "set %s.invitationSecret.name: this relay's sites need an invitation from rmb-relay invite. To adopt sites that connect without TLS, set relay.ownTls to false" .part) }}
{{- end }}
{{- end }}

{{- define "rmb.identityAdvice" -}}
For a new site, make one with rmb-peer keys new. A site that has joined has it in /data/site/me.mnemonic of the pod {{ include "rmb.name" . }}-gateway-0
{{- end }}

{{- /* A reference to the invitation in a secret: (dict "name" "…" "key" "…") */ -}}
{{- define "rmb.invitation" -}}
{name: {{ .name | quote }}, key: {{ .key | default "invitation" | quote }}}
{{- end }}

{{- /*
Writes a site directory from the secrets of a part, at each start and without the relay: (dict "root" $ "part" "gateway")
The chart sets the three deleted settings itself.
*/ -}}
{{- define "rmb.prepareSite" -}}
initContainers:
  - name: prepare-site
    image: {{ include "rmb.image" .root }}
    imagePullPolicy: {{ .root.Values.image.pullPolicy }}
    command:
      - sh
      - -ec
      - |
        cd /run/rmb-site
        rm -rf site
        rmb-peer join - --offline --folder site --mnemonic-file /run/rmb-secrets/mnemonic < /run/rmb-secrets/invitation
        sed -i -E '/^(redis|data|http|status-token-file) =/d' site/gateway.toml
        {{- if eq .part "bridge" }}
        cat /run/rmb-settings/bridge.toml >> site/gateway.toml
        {{- end }}
    resources: {{- toYaml (index .root.Values .part).resources | nindent 6 }}
    {{- include "rmb.container" . | nindent 4 }}
    volumeMounts:
      - {name: rmb-site, mountPath: /run/rmb-site}
      - {name: rmb-secrets, mountPath: /run/rmb-secrets}
      {{- if eq .part "bridge" }}
      - {name: settings, mountPath: /run/rmb-settings}
      {{- end }}
{{- end }}

{{- /* The volumes of rmb.prepareSite, from the values of a gateway or bridge. */ -}}
{{- define "rmb.siteVolumes" -}}
- {name: rmb-site, emptyDir: {medium: Memory}}
- name: rmb-secrets
  projected:
    sources:
      - secret:
          name: {{ .mnemonicSecret.name | quote }}
          items: [{key: {{ .mnemonicSecret.key | quote }}, path: mnemonic}]
      - secret:
          name: {{ .invitationSecret.name | quote }}
          items: [{key: {{ .invitationSecret.key | default "invitation" | quote }}, path: invitation}]
{{- end }}
