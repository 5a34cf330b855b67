{{/*
The decisions that follow from the values, made once. Read them with `include "kbroker.plan" . | fromYaml`.

brokers           their number
voters            how many of them vote; 1: the broker runs alone
links             the protocols that brokers accept from each other, first the one that they speak; empty for one broker
installed         brokers, voters and links of the release that runs; empty for a new one, and under `helm template`
grows             whether this upgrade makes a cluster of a broker that runs alone
external          the type of external access, or ""
pods              the external host and port of each pod; "" and 0 where scripts/prepare.py looks them up
readsNode         whether prepare.py reads the pod's node
readsService      whether prepare.py reads the pod's external service
listeners         the listeners for clients, by name: their values, and the flags `tls`, `sasl` and `authenticates`
ports             the port and protocol of every listener, by name
certificates      the source of those that clients see: chart, secret, certManager, or "" without TLS
signer            the secret of the authority with which prepare.py signs the pod's certificate, or ""
names             the names in the brokers' certificates that are known before a pod starts
brokerSecret      the secret with the certificate that clients see, unless prepare.py signs it
authority         secret and key of the certificate that signs that one
clientAuthority   likewise for the clients', or empty where no listener asks for one
issuesClient      whether the release has a client certificate, in the secret FULLNAME-client
sasl, auth        these values, with their defaults
mechanisms        the SASL mechanisms; empty where no listener has SASL
usersSecret       the secret with the passwords, or ""
*/}}
{{- define "kbroker.plan" -}}
{{- /* All templates share the values, so the release is looked up once. */}}
{{- if not .Values._plan }}{{ $_ := set .Values "_plan" (include "kbroker.decide" .) }}{{ end }}
{{- .Values._plan }}
{{- end }}

{{/* `helm upgrade --reuse-values` ignores values.yaml, so the defaults that older releases lack stand here too. */}}
{{- define "kbroker.laterDefaults" -}}
voterCount: 3
listeners:
  interbroker: {protocol: SSL}
sasl:
  enabledMechanisms: SCRAM-SHA-512
  adminUser: admin
  client: {users: []}
  oauthbearer: {}
auth: {superUsers: []}
{{- end }}

{{- define "kbroker.decide" -}}
{{- $name := include "kbroker.fullname" . }}
{{- $values := merge (toYaml .Values | fromYaml) (include "kbroker.laterDefaults" . | fromYaml) }}
{{- $service := $values.externalAccess.service }}
{{- $tls := $values.tls }}
{{- $external := $values.externalAccess.enabled | ternary $service.type "" }}

{{- $installed := dict }}
{{- with lookup "v1" "ConfigMap" .Release.Namespace $name }}
  {{- $installed = dig "data" "cluster.json" `{"brokers": 1, "voters": 1, "links": []}` . | fromJson }}
{{- end }}
{{- $brokers := coalesce $values.replicaCount $installed.brokers 3 | int }}
{{- $voters := eq $brokers 1 | ternary 1 (int $values.voterCount) }}
{{- $links := list }}
{{- $grows := false }}
{{- if gt $voters 1 }}
  {{- with and $installed (lookup "v1" "Pod" .Release.Namespace (print $name "-0")) }}
    {{- $grows = not (dig "metadata" "annotations" "kbroker/voters" "" .) }}
  {{- end }}
  {{- $links = list $values.listeners.interbroker.protocol }}
  {{- if $values.listeners.interbroker.acceptBoth }}{{ $links = concat $links (list "SSL" "PLAINTEXT") | uniq }}{{ end }}
{{- end }}

{{- $listeners := pick $values.listeners "client" (and $external "external") }}
{{- $ports := dict }}
{{- $certificates := "" }}
{{- $asksClients := false }}
{{- $mechanisms := list }}
{{- range $listener, $_ := $listeners }}
  {{- $_ := set . "tls" (hasSuffix "SSL" .protocol) }}
  {{- $_ := set . "sasl" (hasPrefix "SASL" .protocol) }}
  {{- $_ := set . "authenticates" (or .sasl (and .tls (eq .sslClientAuth "required"))) }}
  {{- $_ := set $ports $listener (dict "port" (eq $listener "client" | ternary 9092 9094) "protocol" .protocol) }}
  {{- if .tls }}
    {{- $certificates = $tls.existingSecret | empty | ternary ($tls.certManager.enabled | ternary "certManager" "chart") "secret" }}
    {{- $asksClients = or $asksClients (ne .sslClientAuth "none") }}
  {{- end }}
  {{- if .sasl }}
    {{- $mechanisms = toStrings $values.sasl.enabledMechanisms | join "," | nospace | splitList "," }}
  {{- end }}
{{- end }}
{{- range $links }}
  {{- $_ := set $ports (include "kbroker.linkListener" .) (dict "port" (eq . "SSL" | ternary 9093 9095) "protocol" .) }}
{{- end }}

{{- $pods := dict }}
{{- $names := $tls.extraNames | default list }}
{{- range $id := until ($external | empty | ternary 0 $brokers) }}
  {{- $host := "" }}
  {{- $port := $service.port }}
  {{- if eq $external "NodePort" }}
    {{- $host = $service.domain }}
    {{- $port = 0 }}
    {{- if lt $id (len ($service.nodePorts | default list)) }}{{ $port = index $service.nodePorts $id }}{{ end }}
  {{- else if $service.domain }}
    {{- $host = printf "broker-%d.%s" $id $service.domain }}
  {{- else if lt $id (len ($service.loadBalancerIPs | default list)) }}
    {{- $host = index $service.loadBalancerIPs $id }}
  {{- end }}
  {{- $_ := set $pods (printf "%s-%d" $name $id) (dict "host" $host "port" $port) }}
  {{- $names = concat $names (list $host $service.domain) }}
{{- end }}
{{- if $listeners.client.tls }}
  {{- $short := printf "%s.%s" $name .Release.Namespace }}
  {{- $names = concat $names (list $name $short (print $short ".svc") (include "kbroker.serviceHost" .) (print "*." (include "kbroker.podDomain" .))) }}
{{- end }}

{{- $signer := $tls.authoritySecret | default (print $name "-ca") }}
{{- $brokerSecret := $tls.existingSecret | default (print $name "-tls") }}
{{- $authority := dict "secret" $brokerSecret "key" "ca.crt" }}
{{- if eq $certificates "chart" }}{{ $authority = dict "secret" $signer "key" "tls.crt" }}{{ end }}
{{- $clientAuthority := $authority }}
{{- with $tls.clientCASecret }}{{ $clientAuthority = dict "secret" . "key" "ca.crt" }}{{ end }}
{{- $canIssue := or (eq $certificates "certManager") (and (eq $certificates "chart") (not $tls.authoritySecret)) }}

{{- dict
  "brokers" $brokers
  "voters" $voters
  "links" $links
  "installed" $installed
  "grows" $grows
  "external" $external
  "pods" $pods
  "readsNode" (or $values.brokerRackAwareness.enabled (and (eq $external "NodePort") (not $service.domain)))
  "readsService" (or
    (and (eq $external "NodePort") (not $service.nodePorts))
    (and (eq $external "LoadBalancer") (not $service.domain) (not $service.loadBalancerIPs)))
  "listeners" $listeners
  "ports" $ports
  "certificates" $certificates
  "signer" (or (eq $certificates "chart") (has "SSL" $links) | ternary $signer "")
  "names" ($names | compact | uniq)
  "brokerSecret" (has $certificates (list "secret" "certManager") | ternary $brokerSecret "")
  "authority" $authority
  "clientAuthority" ($asksClients | ternary $clientAuthority dict)
  "issuesClient" (and $asksClients $canIssue (not $tls.clientCASecret))
  "sasl" $values.sasl
  "auth" $values.auth
  "mechanisms" $mechanisms
  "usersSecret" (without $mechanisms "OAUTHBEARER" | empty | ternary "" ($values.sasl.existingSecret | default (print $name "-users")))
  | toYaml }}
{{- end }}

{{/* Takes a protocol: the name of the listener on which brokers speak it with each other. */}}
{{- define "kbroker.linkListener" -}}
{{ eq . "SSL" | ternary "internal" "internalplain" }}
{{- end }}
