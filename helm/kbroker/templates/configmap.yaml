apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "kbroker.metadata" (list . "") | nindent 2 }}
data:
  {{- include "kbroker.files" . | nindent 2 }}
  {{- /* The next upgrade reads this. Older charts take a release without `links` for a single broker. */}}
  {{- $plan := include "kbroker.plan" . | fromYaml }}
  {{- $links := dict "accepts" $plan.links "links" (eq (int $plan.brokers) 1 | ternary list $plan.links) }}
  cluster.json: {{ merge $links (pick $plan "brokers" "voters" "founders" "readdressed") | toJson | quote }}
