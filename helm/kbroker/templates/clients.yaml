{{- /* The chart's own clients: the job that provisions topics, ACLs and quotas, and the pod of `helm test`. */}}
{{- $plan := include "kbroker.plan" . | fromYaml -}}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "kbroker.metadata" (list . "-client") | nindent 2 }}
data:
  client.properties: |
    bootstrap.servers={{ include "kbroker.serviceHost" . }}:9092
    {{- with $plan.listeners.client }}
    security.protocol={{ .protocol }}
    {{- if .sasl }}
    sasl.mechanism={{ without $plan.mechanisms "OAUTHBEARER" | first }}
    sasl.username={{ $plan.sasl.adminUser }}
    {{- end }}
    {{- if .tls }}
    ssl.truststore.type=PEM
    ssl.truststore.location=/mnt/chart/ca.crt
    {{- end }}
    {{- if eq .sslClientAuth "required" }}
    ssl.keystore.type=PEM
    ssl.keystore.location=/mnt/chart
    {{- end }}
    {{- end }}
  wanted.json: {{ dict "brokers" $plan.brokers "bootstrap" (print (include "kbroker.serviceHost" .) ":9092")
    | merge (pick .Values.provisioning "topics" "acls" "quotas") | toJson | quote }}
  client.py: |
    {{- .Files.Get "scripts/client.py" | trim | nindent 4 }}
---
apiVersion: v1
kind: Pod
metadata:
  {{- include "kbroker.metadata" (list . "-test" (include "kbroker.podLabels" (list . "client") | fromYaml)) | nindent 2 }}
  annotations:
    helm.sh/hook: test
    {{- /* The pod stays, because `helm test --logs` reads it after its end. */}}
    helm.sh/hook-delete-policy: before-hook-creation
spec:
  {{- include "kbroker.clientPod" (list . "test") | nindent 2 }}
{{- if and .Values.provisioning.enabled (or .Values.provisioning.topics .Values.provisioning.acls .Values.provisioning.quotas) }}
---
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "kbroker.metadata" (list . "-provisioning") | nindent 2 }}
  annotations:
    helm.sh/hook: post-install,post-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  {{- /* Without --wait, the same upgrade may restart a broker in the middle of the job. */}}
  backoffLimit: 1
  template:
    metadata:
      labels: {{- include "kbroker.podLabels" (list . "client") | nindent 8 }}
    spec:
      {{- include "kbroker.clientPod" (list . "provision") | nindent 6 }}
{{- end }}
