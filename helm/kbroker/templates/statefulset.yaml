{{- $name := include "kbroker.fullname" . }}
{{- $plan := include "kbroker.plan" . | fromYaml }}
{{- $text := include "kbroker.brokerTemplate" . }}
{{- $pod := fromYaml $text }}
{{- /* scripts/preflight.py finds by this which pods an upgrade replaces. */}}
{{- $_ := set $pod.metadata.annotations "kbroker/template" (sha256sum $text) -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "kbroker.metadata" (list . "") | nindent 2 }}
spec:
  replicas: {{ $plan.maintenance | ternary 0 $plan.brokers }}
  serviceName: {{ $name }}-headless
  {{- /* Immutable. Brokers of a quorum become ready only together, and a corrected upgrade must replace a pod that is not ready. */}}
  podManagementPolicy: Parallel
  updateStrategy: {{- include "kbroker.updateStrategy" . | nindent 4 }}
  {{- with .Values.minReadySeconds }}
  minReadySeconds: {{ int . }}
  {{- end }}
  selector:
    matchLabels: {{- include "kbroker.selector" (list . "broker") | nindent 6 }}
  template:
    {{- toYaml $pod | nindent 4 }}
  {{- with .Values.persistence }}
  {{- if .enabled }}
  {{- /* Immutable, so it carries no label that changes with a version. */}}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
        {{- with .annotations }}
        annotations: {{- toYaml . | nindent 10 }}
        {{- end }}
      spec:
        accessModes: {{ toJson .accessModes }}
        {{- with coalesce .storageClass ($.Values.global).storageClass ($.Values.global).defaultStorageClass }}
        storageClassName: {{ eq . "-" | ternary "" . | quote }}
        {{- end }}
        resources:
          requests: {storage: {{ .size }}}
  {{- end }}
  {{- end }}
