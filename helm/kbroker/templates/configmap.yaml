apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "kbroker.metadata" (list . "") | nindent 2 }}
data:
  {{- include "kbroker.files" . | nindent 2 }}
  {{- /* The next upgrade reads this. */}}
  cluster.json: {{ pick (include "kbroker.plan" . | fromYaml) "brokers" "voters" "links" | toJson | quote }}
