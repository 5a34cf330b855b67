{{- /* HAProxy behind a SharedLoadBalancer. TLS ends at the brokers. */}}
{{- define "kbroker.routerConfig" -}}
{{- $plan := include "kbroker.plan" . | fromYaml }}
{{- $suffix := printf "external.%s.svc.%s:%d" .Release.Namespace .Values.clusterDomain (int .Values.externalAccess.service.port) -}}
global
  maxconn {{ int .Values.externalAccess.router.maxConnections }}
  nbthread 2
  # Kafka's connections never end by themselves; clients reconnect to another replica.
  hard-stop-after 2s
  log stdout format raw daemon notice

resolvers cluster
  parse-resolv-conf

defaults
  mode tcp
  log global
  option tcpka
  timeout connect 5s
  # Brokers close idle connections themselves: connections.max.idle.ms.
  timeout client 24h
  timeout server 24h
  timeout client-fin 30s
  default-server resolvers cluster resolve-prefer ipv4 init-addr libc,none

frontend clients
  bind :9094
  tcp-request inspect-delay 10s
  tcp-request content accept if { req.ssl_hello_type 1 }
  tcp-request content reject
  use_backend bootstrap if { req.ssl_sni -i {{ .Values.externalAccess.service.domain }} }
  {{- range $pod, $address := $plan.pods }}
  use_backend {{ $pod }} if { req.ssl_sni -i {{ $address.host }} }
  {{- end }}

backend bootstrap
  balance roundrobin
  option redispatch 1
  {{- range $pod, $_ := $plan.pods }}
  server {{ $pod }} {{ $pod }}-{{ $suffix }}
  {{- end }}
{{- range $pod, $_ := $plan.pods }}

backend {{ $pod }}
  server {{ $pod }} {{ $pod }}-{{ $suffix }}
{{- end }}
{{- end }}

{{- define "kbroker.routerPod" -}}
{{- $router := .Values.externalAccess.router -}}
metadata:
  labels: {{- include "kbroker.podLabels" (list . "router") | nindent 4 }}
  annotations:
    checksum/files: {{ include "kbroker.routerConfig" . | sha256sum | quote }}
spec:
  {{- include "kbroker.pod" (list . "router") | nindent 2 }}
  containers:
    - name: haproxy
      {{- $registry := (.Values.global).imageRegistry | default "docker.io" }}
      image: {{ regexReplaceAllLiteral `^docker\.io/` $router.image (print $registry "/") | quote }}
      command: [haproxy, -W, -db, -f, /mnt/chart/haproxy.cfg]
      terminationMessagePolicy: FallbackToLogsOnError
      securityContext: {{- toYaml .Values.containerSecurityContext | nindent 8 }}
      ports:
        - {name: external, containerPort: 9094}
      readinessProbe: {tcpSocket: {port: external}, periodSeconds: 2}
      resources: {{- toYaml $router.resources | nindent 8 }}
      volumeMounts:
        - {name: chart, mountPath: /mnt/chart, readOnly: true}
  volumes:
    - name: chart
      configMap: {name: {{ include "kbroker.fullname" . }}-router}
{{- end }}

{{- if eq (include "kbroker.plan" . | fromYaml).external "SharedLoadBalancer" }}
{{- $router := .Values.externalAccess.router }}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "kbroker.metadata" (list . "-router") | nindent 2 }}
data:
  haproxy.cfg: {{ print (include "kbroker.routerConfig" .) "\n" | quote }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "kbroker.metadata" (list . "-router") | nindent 2 }}
spec:
  replicas: {{ $router.replicaCount }}
  selector:
    matchLabels: {{- include "kbroker.selector" (list . "router") | nindent 6 }}
  template:
    {{- include "kbroker.patched" (list . "router" (include "kbroker.routerPod" .)) | nindent 4 }}
{{- end }}
