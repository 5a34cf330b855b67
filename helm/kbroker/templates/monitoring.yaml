{{- /*
Takes (list ROOT JOB TARGETS): the alerts, for the scrape job JOB. TARGETS selects this release's series; empty: their labels
are unknown. Only the chart can tell a pod that never starts from one that is not wanted, as in maintenance.
*/}}
{{- define "kbroker.alerts" -}}
{{- $plan := include "kbroker.plan" (first .) | fromYaml }}
{{- $general := ` or absent(up{job="kbroker"})` }}
{{- $missing := $general }}
{{- if $plan.maintenance }}
  {{- $missing = "" }}
{{- else if last . }}
  {{- $up := printf "up{%s}" (last .) }}
  {{- $missing = printf " or count by (job, namespace, service) (%s) < %d or absent(%s)" $up (int $plan.brokers) $up }}
{{- end }}
{{- (first .).Files.Get "files/alerts.yaml" | replace $general $missing | replace `job="kbroker"` (printf "job=%q" (index . 1)) }}
{{- end }}

{{- $metrics := .Values.metrics }}
{{- if $metrics.serviceMonitor.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  {{- include "kbroker.metadata" (list . "" $metrics.serviceMonitor.labels) | nindent 2 }}
spec:
  selector:
    matchLabels: {{- include "kbroker.selector" (list . "headless") | nindent 6 }}
  endpoints:
    - port: http-admin
      path: /metrics
      interval: {{ $metrics.serviceMonitor.interval }}
      {{- /* The alerts look for this job. The default instance is the pod's address, which every restart changes. */}}
      relabelings:
        - {action: replace, targetLabel: job, replacement: kbroker}
        - {action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name, __meta_kubernetes_namespace], separator: "."}
{{- end }}
{{- if $metrics.prometheusRule.enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  {{- include "kbroker.metadata" (list . "" $metrics.prometheusRule.labels) | nindent 2 }}
spec:
  {{- $targets := printf `job="kbroker", namespace=%q, service="%s-headless"` .Release.Namespace (include "kbroker.fullname" .) }}
  {{- include "kbroker.alerts" (list . "kbroker" ($metrics.serviceMonitor.enabled | ternary $targets "")) | fromYaml | toYaml | nindent 2 }}
{{- end }}
{{- with $metrics.podMonitoring }}
{{- if .enabled }}
---
apiVersion: monitoring.googleapis.com/v1
kind: PodMonitoring
metadata:
  {{- include "kbroker.metadata" (list $ "") | nindent 2 }}
spec:
  selector:
    matchLabels: {{- include "kbroker.selector" (list $ "broker") | nindent 6 }}
  endpoints:
    - port: admin
      path: /metrics
      interval: {{ .interval | default "30s" }}
      {{- if not (dig "partitions" true .) }}
      metricRelabeling:
        - {action: drop, sourceLabels: [__name__], regex: "kbroker_partition_(size_bytes|log_start_offset|log_end_offset|high_watermark)"}
      {{- end }}
{{- if .rules }}
---
apiVersion: monitoring.googleapis.com/v1
kind: Rules
metadata:
  {{- include "kbroker.metadata" (list $ "") | nindent 2 }}
spec:
  {{- /* Managed Prometheus names the job after the PodMonitoring, and allows no relabeling of it. */}}
  {{- $job := include "kbroker.fullname" $ }}
  groups:
    {{- range (include "kbroker.alerts" (list $ $job (printf "job=%q" $job)) | fromYaml).groups }}
    {{- list (merge . (dict "interval" "30s")) | toYaml | nindent 4 }}
    {{- end }}
{{- end }}
{{- end }}
{{- end }}
{{- if $metrics.dashboard.enabled }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "kbroker.metadata" (list . "-dashboard" $metrics.dashboard.labels) | nindent 2 }}
data:
  kbroker.json: |
    {{- .Files.Get "files/dashboard.json" | nindent 4 }}
{{- end }}
