{{/*
Takes (list ROOT COMPONENT): the nodes on which that component's pods may run, and their spread.
A pod in maintenance stands in for its broker, since a restored claim gets its node or zone from its first pod. The other
components take only the brokers' choice of nodes: the brokers' rules about pods would keep the brokers themselves away.
*/}}
{{- define "kbroker.placement" -}}
{{- $root := first . }}
{{- $values := $root.Values }}
{{- $component := last . }}
{{- $rules := pick $values "nodeSelector" "tolerations" "affinity" "topologySpreadConstraints" | deepCopy }}
{{- $nodes := $values.podAntiAffinityPreset }}
{{- $zones := toString $values.zoneSpreadPreset }}
{{- if not (has $component (list "broker" "maintenance")) }}
  {{- $sections := dict "registry" $values.schemaRegistry "console" $values.console "mirror" $values.mirror "router" $values.externalAccess.router "client" $values.provisioning }}
  {{- $own := get $sections $component | default dict }}
  {{- $affinity := pick ($rules.affinity | default dict) "nodeAffinity" }}
  {{- range $kind, $rule := $own.affinity }}{{ $_ := set $affinity $kind $rule }}{{ end }}
  {{- $_ := set $rules "affinity" $affinity }}
  {{- $_ := set $rules "topologySpreadConstraints" $own.topologySpreadConstraints }}
  {{- range $field, $rule := pick $own "nodeSelector" "tolerations" }}
    {{- if not (kindIs "invalid" $rule) }}{{ $_ := set $rules $field $rule }}{{ end }}
  {{- end }}
  {{- /* A rollout starts the new pod first, so a replica must not need a node of its own. */}}
  {{- $nodes = and $nodes "soft" }}
  {{- if or (eq 1 (int (include "kbroker.plan" $root | fromYaml).brokers)) $own.nodeSelector ($own.affinity).nodeAffinity }}
    {{- $zones = "soft" }}
  {{- end }}
{{- end }}
{{- if not (has $component (list "console" "mirror" "client")) }}
  {{- $affinity := $rules.affinity | default dict }}
  {{- if and $nodes (not $affinity.podAntiAffinity) }}
    {{- $selector := include "kbroker.selector" . | fromYaml }}
    {{- $term := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" (dict "matchLabels" $selector) }}
    {{- $hard := dict "requiredDuringSchedulingIgnoredDuringExecution" (list $term) }}
    {{- $soft := dict "preferredDuringSchedulingIgnoredDuringExecution" (list (dict "weight" 100 "podAffinityTerm" $term)) }}
    {{- $_ := set $affinity "podAntiAffinity" (eq $nodes "hard" | ternary $hard $soft) }}
  {{- end }}
  {{- $_ := set $rules "affinity" $affinity }}
  {{- if not $rules.topologySpreadConstraints }}
    {{- $_ := set $rules "topologySpreadConstraints" (include "kbroker.zoneSpread" (append . $zones) | fromJsonArray) }}
  {{- end }}
{{- end }}
{{- range $field, $rule := $rules }}
{{- with $rule }}
{{ dict $field . | toYaml }}
{{- end }}
{{- end }}
{{- end }}

{{/* Takes (list ROOT COMPONENT PRESET): the topologySpreadConstraints of that zoneSpreadPreset. */}}
{{- define "kbroker.zoneSpread" -}}
{{- $root := first . }}
{{- $component := index . 1 }}
{{- $selector := include "kbroker.selector" (initial .) | fromYaml }}
{{- $spread := dict "maxSkew" 1 "topologyKey" $root.Values.brokerRackAwareness.topologyKey "labelSelector" (dict "matchLabels" $selector) }}
{{- /* Without minDomains, zones that have no node yet would not count, and an autoscaler would add none there. */}}
{{- $hard := merge (dict "whenUnsatisfiable" "DoNotSchedule" "minDomains" 3) (deepCopy $spread) }}
{{- $soft := merge (dict "whenUnsatisfiable" "ScheduleAnyway") $spread }}
{{- if has $component (list "broker" "maintenance") }}
  {{- /*
  A volume pins its pod to a zone. Under a hard rule for all, a pod that shares its zone could not return there while any
  zone is empty: a fourth one, or one that has failed. So the hard rule counts the first three pods only.
  */}}
  {{- $name := include "kbroker.fullname" $root }}
  {{- $first := dict "key" "kbroker/broker" "operator" "In" "values" (list "0" "1" "2") }}
  {{- if eq $component "broker" }}
    {{- $_ := set $first "key" "statefulset.kubernetes.io/pod-name" }}
    {{- $_ := set $first "values" (list (print $name "-0") (print $name "-1") (print $name "-2")) }}
  {{- end }}
  {{- $_ := set $hard.labelSelector "matchExpressions" (list $first) }}
{{- else }}
  {{- /* The pods that a rollout replaces do not count. */}}
  {{- range list $hard $soft }}{{ $_ := set . "matchLabelKeys" (list "pod-template-hash") }}{{ end }}
{{- end }}
{{- eq (last .) "hard" | ternary (list $hard $soft) (list $soft) | toJson }}
{{- end }}
