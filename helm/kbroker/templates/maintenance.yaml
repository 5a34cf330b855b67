{{- /*
In maintenance the StatefulSet has no pods, and these hold the brokers' volumes. Another command in its own pods would not do:
a rollout replaces one pod at a time, and the first broker to return is never ready alone.
With a bucket they get the brokers' access to it, because `kbroker recover` reads the archives of tiered topics there.
*/}}
{{- define "kbroker.maintenancePod" -}}
{{- $root := first . }}
{{- $id := last . }}
{{- $bucket := $root.Values.bucket | default dict }}
{{- $hasBucket := or $bucket.url $bucket.restoreFrom }}
{{- $own := dict "kbroker/broker" (toString $id) -}}
metadata:
  labels: {{- merge (dict) $own (include "kbroker.podLabels" (list $root "maintenance") | fromYaml) | toYaml | nindent 4 }}
spec:
  {{- include "kbroker.pod" (list $root "maintenance") | nindent 2 }}
  {{- if $hasBucket }}
  serviceAccountName: {{ include "kbroker.serviceAccount" $root | quote }}
  {{- end }}
  terminationGracePeriodSeconds: 1
  containers:
    - name: maintenance
      {{- include "kbroker.container" $root | nindent 6 }}
      command: [python3, -c, "import signal; signal.pause()"]
      workingDir: /var/lib/kafka/data
      {{- with and $hasBucket $bucket.existingSecret }}
      envFrom: [{secretRef: {name: {{ quote . }}, optional: true}}]
      {{- end }}
      {{- with and $hasBucket $root.Values.extraEnvVars }}
      env: {{- toYaml . | nindent 8 }}
      {{- end }}
      resources: {{- toYaml $root.Values.resources | nindent 8 }}
      volumeMounts:
        - {name: data, mountPath: /var/lib/kafka/data}
  volumes:
    - name: data
      persistentVolumeClaim: {claimName: data-{{ include "kbroker.fullname" $root }}-{{ $id }}}
{{- end }}

{{- $plan := include "kbroker.plan" . | fromYaml }}
{{- range $id := until ($plan.maintenance | ternary (int $plan.brokers) 0) }}
{{- $own := dict "kbroker/broker" (toString $id) }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "kbroker.metadata" (list $ (printf "-maintenance-%d" $id)) | nindent 2 }}
spec:
  strategy: {type: Recreate}
  selector:
    matchLabels: {{- merge (include "kbroker.selector" (list $ "maintenance") | fromYaml) $own | toYaml | nindent 6 }}
  template:
    {{- include "kbroker.patched" (list $ "maintenance" (include "kbroker.maintenancePod" (list $ $id))) | nindent 4 }}
{{- end }}
