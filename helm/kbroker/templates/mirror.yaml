{{- /* The mirror of docs/mirror.md. It logs in to the brokers as the chart's own clients do. */}}
{{- define "kbroker.mirrorWanted" -}}
{{- $mirror := .Values.mirror }}
{{- $topics := list }}
{{- $exclusions := list }}
{{- $following := list "--metrics-host=0.0.0.0" "--metrics-port=9404" }}
{{- range $mirror.topics }}{{ $topics = append $topics (print "--topic=" .) }}{{ end }}
{{- range $mirror.excludeTopics }}{{ $exclusions = append $exclusions (print "--exclude=" .) }}{{ end }}
{{- range $mirror.excludeGroups }}{{ $exclusions = append $exclusions (print "--exclude-group=" .) }}{{ end }}
{{- range $option, $value := dict "since" $mirror.since "max-rate" $mirror.maxRate "replication-factor" $mirror.replicationFactor }}
  {{- with $value }}{{ $following = append $following (printf "--%s=%v" $option .) }}{{ end }}
{{- end }}
{{- dict "bootstrap" (print (include "kbroker.serviceHost" .) ":9092") "topics" $topics "exclusions" $exclusions "following" $following | toJson }}
{{- end }}

{{- define "kbroker.mirrorPod" -}}
{{- $name := include "kbroker.fullname" . -}}
metadata:
  labels:
    {{- /* The brokers' NetworkPolicy admits clients by this label. */}}
    {{- merge (dict (print $name "-client") "true") (include "kbroker.podLabels" (list . "mirror") | fromYaml) | toYaml | nindent 4 }}
  annotations:
    checksum/wanted: {{ print (include "kbroker.mirrorWanted" .) (include "kbroker.clientFiles" .) | sha256sum }}
spec:
  {{- include "kbroker.pod" (list . "mirror") | nindent 2 }}
  containers:
    - name: mirror
      {{- include "kbroker.container" . | nindent 6 }}
      {{- include "kbroker.script" (list "mirror" "follow") | nindent 6 }}
      ports:
        - {name: metrics, containerPort: 9404}
      {{- /* The port opens once both clusters have answered. */}}
      readinessProbe:
        tcpSocket: {port: metrics}
        periodSeconds: 5
      resources: {{- .Values.mirror.resources | default dict | toYaml | nindent 8 }}
      volumeMounts:
        - {name: chart, mountPath: /mnt/chart, readOnly: true}
        - {name: source, mountPath: /mnt/source, readOnly: true}
  volumes:
    {{- include "kbroker.clientVolume" (list . (print $name "-mirror") false) | nindent 4 }}
    - name: source
      secret: {secretName: {{ quote .Values.mirror.sourceSecret }}}
{{- end }}

{{- if (.Values.mirror).enabled }}
{{- $component := dict "app.kubernetes.io/component" "mirror" }}
{{- $metrics := .Values.metrics }}
{{- if not .Values.mirror.sourceSecret }}
{{- fail "mirror.enabled: set mirror.sourceSecret to a secret with the key source.properties (docs/mirror.md)" }}
{{- end -}}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "kbroker.metadata" (list . "-mirror" $component) | nindent 2 }}
data:
  {{- include "kbroker.clientFiles" . | nindent 2 }}
  {{- include "kbroker.scripts" (list . "mirror.py") | nindent 2 }}
  wanted.json: {{ include "kbroker.mirrorWanted" . | quote }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "kbroker.metadata" (list . "-mirror" $component) | nindent 2 }}
spec:
  replicas: {{ (include "kbroker.plan" . | fromYaml).maintenance | ternary 0 1 }}
  {{- /* A mirror with former patterns must not run on beside a new one that is not ready. */}}
  strategy: {type: Recreate}
  selector:
    matchLabels: {{- include "kbroker.selector" (list . "mirror") | nindent 6 }}
  template:
    {{- include "kbroker.patched" (list . "mirror" (include "kbroker.mirrorPod" .)) | nindent 4 }}
{{- if $metrics.serviceMonitor.enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  {{- include "kbroker.metadata" (list . "-mirror" $metrics.serviceMonitor.labels) | nindent 2 }}
spec:
  selector:
    matchLabels: {{- include "kbroker.selector" (list . "mirror") | nindent 6 }}
  podMetricsEndpoints:
    - {port: metrics, path: /metrics, interval: {{ $metrics.serviceMonitor.interval }}}
{{- end }}
{{- if ($metrics.podMonitoring).enabled }}
---
apiVersion: monitoring.googleapis.com/v1
kind: PodMonitoring
metadata:
  {{- include "kbroker.metadata" (list . "-mirror") | nindent 2 }}
spec:
  selector:
    matchLabels: {{- include "kbroker.selector" (list . "mirror") | nindent 6 }}
  endpoints:
    - {port: metrics, path: /metrics, interval: {{ $metrics.podMonitoring.interval | default "30s" }}}
{{- end }}
{{- end }}
