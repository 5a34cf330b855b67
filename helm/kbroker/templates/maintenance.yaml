{{- /*
In maintenance the StatefulSet has no pods, and these hold the brokers' volumes. Another command in its own pods would not do:
a rollout replaces one pod at a time, and the first broker to return is never ready alone.
*/}}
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
    metadata:
      labels: {{- merge (dict) $own (include "kbroker.podLabels" (list $ "maintenance") | fromYaml) | toYaml | nindent 8 }}
    spec:
      {{- include "kbroker.pod" $ | nindent 6 }}
      {{- /* A restored claim gets its zone from its first pod. */}}
      {{- include "kbroker.placement" (list $ "maintenance") | nindent 6 }}
      terminationGracePeriodSeconds: 1
      containers:
        - name: maintenance
          {{- include "kbroker.container" $ | nindent 10 }}
          command: [python3, -c, "import signal; signal.pause()"]
          workingDir: /var/lib/kafka/data
          resources: {{- toYaml $.Values.resources | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/kafka/data}
      volumes:
        - name: data
          persistentVolumeClaim: {claimName: data-{{ include "kbroker.fullname" $ }}-{{ $id }}}
{{- end }}
